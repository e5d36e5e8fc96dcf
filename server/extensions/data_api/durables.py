"""Data API verbs that list durables, and remove or reset offline ones, including durable queue groups without members.

The log has no dedicated operations for these changes, because nodes of earlier releases could not apply them. Each
change is therefore composed of ordinary client operations in a single entry. If the durable's client is not connected,
the same entry connects and closes a temporary client with its ID, so that client is never visible.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from server.errors import RequestError
from server.extensions.data_api.context import DataContext, Done, Request, Verb
from server.extensions.data_api.fields import format_value, invalid_value, number, one_of, text, with_fields
from server.protocol import responses, stan_pb2
from server.protocol.stan_pb2 import SubscriptionRequest
from server.protocol.tokens import new_token
from server.runtime.time_slices import schedule_in_slices
from store.entries.operations import CloseClient, CloseSubscription, ConnectClient, Operation, Subscribe, Unsubscribe
from store.errors import CorruptionError
from store.machine.state import Channel, Group, Refusal, Result, Subscription

NAMED_CLIENTS_MAX: Final = 5
"""Maximum number of client IDs listed in the error that a durable queue group is online."""

REPLY_MAX_DURABLES: Final = 100
"""Maximum number of durables in one `read.durables.all` reply."""

START_POSITIONS: Final = {
    "first": stan_pb2.First,
    "last": stan_pb2.LastReceived,
    "new": stan_pb2.NewOnly,
    "sequence": stan_pb2.SequenceStart,
    "time": stan_pb2.SequenceStart,
}


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the data API's request handlers for durable subscriptions, keyed by request name."""
    return {
        "read.durables": with_fields(
            partial(_read, context), channel=text, durable=text, client=text, group=text, next=number
        ),
        "read.durables.all": with_fields(partial(_read_all, context), channel=text, after=number),
        "change.durables.remove": with_fields(
            partial(_remove, context), channel=text, id=number, offline_since_ns=number
        ),
        "change.durables.reset": with_fields(
            partial(_reset, context),
            channel=text,
            id=number,
            to=one_of(START_POSITIONS),
            value=number,
            offline_since_ns=number,
        ),
    }


# ---- reading


def _read(context: DataContext, request: Request, done: Done) -> None:
    """Reply with the durables named `durable` in `channel`.

    A durable queue group also matches `durable:group`, the form that the monitoring endpoints show. `client` or `group`
    restricts the reply to that client or queue group. With `next`, each item also reports the effect of a reset to that
    sequence.
    """
    channel, name = _channel(context, request), text(request, "durable")
    client_id, group_name = request.get("client"), request.get("group")
    next_seq = number(request, "next") if "next" in request else None
    state = context.store.state

    def entry(one: Subscription | Group) -> dict[str, object]:
        return _describe(context, channel, one) | ({} if next_seq is None else _reset_effect(channel, one, next_seq))

    def steps() -> Iterator[None]:
        found: list[dict[str, object]] = []
        for one in tuple(channel.subscription_ids) if group_name is None else ():
            yield
            record = state.subscriptions.get(one)
            if record is None or record.queue_group or record.durable_name != name:
                continue
            if client_id in (None, record.client_id):
                found.append(entry(record))
        for one in tuple(channel.group_ids) if client_id is None else ():
            yield
            group = state.groups.get(one)
            if group is None or name not in (group.durable_name, f"{group.durable_name}:{group.name}"):
                continue
            if group.durable_name and group_name in (None, group.name):
                found.append(entry(group))
        if not context.has_ended():
            done(found)

    schedule_in_slices(steps(), context.batches.loop, context.monotonic_ns)


def _read_all(context: DataContext, request: Request, done: Done) -> None:
    """Reply with one page of the durables in the requested channel, and with the leader's current time.

    The page holds the durables whose IDs are above the request's `after` field.
    """
    channel, after = _channel(context, request), number(request, "after", default=0)
    state = context.store.state

    def steps() -> Iterator[None]:
        found: list[dict[str, object]] = []
        for key in sorted({*channel.subscription_ids, *channel.group_ids}):
            yield
            one = state.groups.get(key) or state.subscriptions.get(key)
            is_member = isinstance(one, Subscription) and one.queue_group
            if key > after and one is not None and one.durable_name and not is_member:
                found.append(_describe(context, channel, one))
            if len(found) == REPLY_MAX_DURABLES:
                break
        if not context.has_ended():
            done({"durables": found, "is_cut": len(found) == REPLY_MAX_DURABLES, "now_ns": context.wall_ns()})

    schedule_in_slices(steps(), context.batches.loop, context.monotonic_ns)


def _reset_effect(channel: Channel, one: Subscription | Group, next_seq: int) -> dict[str, object]:
    """Return how many messages a reset of the durable to `next_seq` would skip, and how many it would repeat.

    Skipped messages are unacknowledged or unsent ones before `next_seq`. Repeated ones have been sent before.
    """
    first = channel.first_seq
    next_seq = max(next_seq, first)
    if isinstance(one, Group):
        last_sent, held = one.holders.last, one.holders.held()
        pending = bisect_left(held, next_seq) - bisect_left(held, first)
    else:
        last_sent = one.last_sent
        gaps = one.acked.gaps(max(one.floor + 1, first), min(last_sent, next_seq - 1))
        pending = sum(high + 1 - low for low, high in gaps)
    unsent = max(next_seq - max(last_sent + 1, first), 0)
    return {"skipped": pending + unsent, "repeated": max(last_sent + 1 - next_seq, 0)}


def _offline_since_ns(one: Subscription | Group) -> int:
    return (one.last_member if isinstance(one, Group) else one).offline_since_ns


def _describe(context: DataContext, channel: Channel, one: Subscription | Group) -> dict[str, object]:
    if isinstance(one, Group):
        client_id, group, key = "", one.name, one.group_id
        last_sent, pending = one.holders.last, sum(one.holders.counts().values())
    else:
        client_id, group, key = one.client_id, "", one.subscription_id
        last_sent, pending = one.last_sent, one.last_sent - one.floor - one.acked.count()
    refused = ""
    try:
        find_offline(context, {"channel": channel.name, "id": key})
    except RequestError as error:
        refused = error.wire_text
    return {
        "id": key,
        "durable": one.durable_name,
        "client": client_id,
        "group": group,
        "unacked": pending,
        "unsent": max(channel.last_seq - max(last_sent, channel.first_seq - 1), 0),
        "offline_since_ns": _offline_since_ns(one),
        "refused": refused,
    }


# ---- changing


def _remove(context: DataContext, request: Request, done: Done) -> None:
    """Remove an offline durable permanently, as if its client had unsubscribed (B288)."""
    one = _find_unchanged(context, request)
    if one is None:
        done({"removed": 0})
    else:
        remove(context, one, done, {"removed": 1})


def remove(context: DataContext, one: Subscription | Group, done: Done, reply: object) -> None:
    """Propose the permanent removal of the offline durable `one`, and call `done(reply)` once it is applied."""
    _propose(context, one, _removal_operations(context, one, new_token()), done, reply)


def _reset(context: DataContext, request: Request, done: Done) -> None:
    """Recreate an offline durable at a new start position. It stays offline and loses its pending messages."""
    start = _start_position(context, request)
    one = _find_unchanged(context, request)
    if one is None:
        raise RequestError(
            "the durable was removed or reset in the meantime: run the command again", field="id", value=request["id"]
        )
    live = context.channels.get(str(request["channel"]))
    if live is None:
        raise RequestError(responses.CHANNEL_IS_BEING_DELETED, field="channel", value=request["channel"])
    last_sent = context.subscriptions.resolve_start(start, live)
    client_id = one.last_member.client_id or new_token() if isinstance(one, Group) else one.client_id
    removal = _removal_operations(context, one, client_id)
    recreated = _resubscribe(context, one, client_id, last_sent)
    _propose(
        context, one, [*removal, recreated, CloseSubscription(recreated.subscription_id)], done, {"next": last_sent + 1}
    )


def _start_position(context: DataContext, request: Request) -> SubscriptionRequest:
    """Convert the `to` and `value` fields of a request to reset a durable into a subscription start position.

    A position beyond the end of the channel is rejected, not clamped.
    """
    to = request.get("to")
    if not isinstance(to, str) or to not in START_POSITIONS:
        raise invalid_value("to", to, ", ".join(START_POSITIONS))
    start = SubscriptionRequest(startPosition=START_POSITIONS[to])
    if to not in ("sequence", "time"):
        if "value" in request:
            raise invalid_value("value", request["value"], f"no value when to is {to}")
        return start
    channel, value = _channel(context, request), number(request, "value")
    if to == "sequence":
        if not 1 <= value <= channel.last_seq + 1:
            raise invalid_value(
                "value", value, f"a sequence from 1 to {channel.last_seq + 1} (the last sequence plus one)"
            )
        start.startSequence = value
        return start
    if not 0 < value <= max(context.wall_ns(), channel.last_timestamp_ns):
        raise invalid_value("value", value, "a time in the past and after 1970-01-01T00:00:00Z, in Unix nanoseconds")
    try:  # a client's time delta would be measured from a second reading of the clock
        start.startSequence = context.store.first_message_at_or_after(channel, value)
    except CorruptionError as error:
        raise RequestError(f"cannot search the channel by time: {error}", field="value", value=value) from error
    return start


def _find_unchanged(context: DataContext, request: Request) -> Subscription | Group | None:
    """Return the offline durable that the request identifies, or None if it does not exist.

    Raises RequestError if the durable is online, or has been used since the operator looked at it: the request's
    `offline_since_ns` then differs from the time at which the durable last went offline.
    """
    one = find_offline(context, request)
    if one is None or "offline_since_ns" not in request:
        return one
    if number(request, "offline_since_ns") != _offline_since_ns(one):
        problem = f"durable {format_value(one.durable_name)} was used in the meantime: run the command again"
        raise RequestError(problem, field="offline_since_ns", value=request["offline_since_ns"])
    return one


def _channel(context: DataContext, request: Request) -> Channel:
    name = text(request, "channel")
    channel = context.store.state.channels.get(name)
    if channel is None:
        raise RequestError(f"there is no channel {format_value(name)}", field="channel", value=name)
    return channel


def find_offline(context: DataContext, request: Request) -> Subscription | Group | None:
    """Return the durable with the request's `id`, which comes from `read.durables`, or None if it does not exist.

    Raises RequestError if the durable is online.
    """
    channel, key = _channel(context, request), number(request, "id")
    state, unapplied = context.store.state, context.unapplied
    if key in channel.group_ids and state.groups[key].durable_name:
        group = state.groups[key]
        users = [one.client_id for one in group.members.values()]
        if users or not unapplied.is_offline((channel.channel_id, group.durable_name, group.name)):
            raise _in_use_error(f"{group.durable_name}:{group.name}", users)
        return group
    record = state.subscriptions.get(key) if key in channel.subscription_ids else None
    if record is None or not record.durable_name or record.queue_group:
        return None
    current = unapplied.durable((record.client_id, channel.channel_id, record.durable_name))
    if current is None:
        return None
    if isinstance(current, Subscribe) or current.is_online or unapplied.is_ending(current):
        raise _in_use_error(record.durable_name, [record.client_id])
    return record


def _in_use_error(name: str, users: Sequence[str]) -> RequestError:
    clients = ", ".join(map(format_value, users[:NAMED_CLIENTS_MAX])) + ", ..." * (len(users) > NAMED_CLIENTS_MAX)
    return RequestError(
        f"durable {format_value(name)} is online: used by {clients or 'a client that is joining now'}",
        field="id",
        value=name,
    )


# ---- building the log entry


def _removal_operations(context: DataContext, one: Subscription | Group, client_id: str) -> list[Operation]:
    """Return the operations that remove the durable `one`.

    A queue group is removed when its last member unsubscribes, so `client_id` first joins the empty queue group.
    """
    if isinstance(one, Subscription):
        return [Unsubscribe(one.subscription_id)]
    member = _resubscribe(context, one, client_id)
    return [member, Unsubscribe(member.subscription_id)]


def _resubscribe(context: DataContext, one: Subscription | Group, client_id: str, last_sent: int = 0) -> Subscribe:
    """Build a Subscribe operation with the settings of the durable `one`, or of its last queue member."""
    former = one.last_member if isinstance(one, Group) else one
    return Subscribe(
        subscription_id=context.unapplied.new_subscription_id(),
        channel_id=one.channel_id,
        client_id=client_id,
        inbox=former.inbox,
        ack_inbox=f"{context.subscriptions.ack_inbox_prefix}.{new_token()}",
        durable_name=one.durable_name,
        queue_group=one.name if isinstance(one, Group) else "",
        max_in_flight=former.max_in_flight,
        ack_wait_s=former.ack_wait_s,
        last_sent=last_sent,
    )


def _propose(
    context: DataContext, one: Subscription | Group, operations: Sequence[Operation], done: Done, outcome: object
) -> None:
    """Replicate the `operations` that change a durable as one log entry, and call `done(outcome)` once it is applied.

    Client requests that arrive in the meantime are validated as if the operations had already been applied.
    """
    unapplied, batches = context.unapplied, context.batches
    created = [operation for operation in operations if isinstance(operation, Subscribe)]
    temporary_client = _temporary_client(context, created[0].client_id) if created else ""
    endings = [member.ack_inbox for member in created]
    for member in created:
        unapplied.register(member)
        unapplied.end(member.ack_inbox, is_removed=Unsubscribe(member.subscription_id) in operations)
    if isinstance(one, Subscription):
        unapplied.end(one.ack_inbox, is_removed=True)
        endings.append(one.ack_inbox)

    def applied(result: Result) -> None:
        for member in created:
            unapplied.registered(member)
        for ack_inbox in endings:
            unapplied.ended(ack_inbox)
        if isinstance(result, Refusal):
            done(result)
        else:
            context.engine.forget(one.group_id if isinstance(one, Group) else one.subscription_id)
            done(outcome)

    # These operations are adjacent and share one entry, because a batch is not closed until the next loop iteration.
    if temporary_client:
        batches.add(ConnectClient(temporary_client, b"", "", 0, 0, 0))
    for operation in operations[:-1]:
        batches.add(operation)
    batches.add(operations[-1], applied)
    if temporary_client:
        batches.add(CloseClient(temporary_client))


def _temporary_client(context: DataContext, client_id: str) -> str:
    """Return the ID of the client to connect temporarily so that its offline durable can be changed.

    That is `client_id`, or "" if the client is already connected. Raises RequestError if the client is in the middle of
    connecting or closing.
    """
    if context.unapplied.client(client_id) is not None:
        return ""
    if client_id in context.store.state.clients or client_id in context.clients.connecting:
        raise RequestError(
            f"client {format_value(client_id)} is connecting or closing: try again",
            field="client",
            value=client_id,
        )
    return client_id
