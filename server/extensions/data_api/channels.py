"""Handlers of the administrative (data API) requests that list, delete, purge and move channels.

A delete or purge request names the channel, the ID that `read.channels` returned for it, and the desired end state, so
it is idempotent. A caller that gets no reply because the leader failed can safely send the request to the next leader.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from server.broker.requests.disconnects import SUBSCRIPTIONS_PER_REQUEST
from server.broker.retention.removal_steps import first_seq_steps
from server.cluster.partitioning.sublist import Sublist
from server.config.channel_limits import PATTERN_ALLOWED, is_literal, is_pattern
from server.errors import RequestError
from server.extensions.data_api.context import DataContext, Done, Request, Verb
from server.extensions.data_api.fields import format_value, invalid_value, number, text, with_fields
from server.extensions.data_api.positions import sequence
from server.protocol import responses
from server.protocol.names import is_inbox
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from server.runtime.time_slices import schedule_in_slices
from store.errors import CorruptionError
from store.machine.state import Channel, Refusal, Result, group_key

REPLY_MAX_CHANNELS: Final = 500
"""Maximum number of channels in one `read.channels` reply: about 200 KB if every name has 255 bytes."""

PURGE_BUDGET_NS: Final = 1_000_000_000
"""Time after which a purge request stops removing messages and replies with its progress, in nanoseconds."""


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the handlers of the data API requests for channels, keyed by verb (the request's name)."""
    return {
        "read.channels": with_fields(
            partial(_read, context), channel=text, after=number, keep=number, before=number, to=number
        ),
        "change.channels.delete": with_fields(partial(_delete, context), channel=text, id=number, last=number),
        "change.channels.purge": with_fields(partial(_purge, context), channel=text, id=number, first=number),
        "change.channels.move": with_fields(partial(_move, context), channel=text, to=text),
    }


# ---- reading


def _read(context: DataContext, request: Request, done: Done) -> None:
    """Reply with the channels that match the request's `channel`, a name or pattern, and preview a purge of each.

    The preview is the first sequence that would remain. The request selects the purge: keep the newest `keep` messages,
    remove the messages older than `before` (Unix nanoseconds), or remove the messages up to sequence `to`.
    """
    name = text(request, "channel")
    wanted = _candidates(context, name, after=number(request, "after", default=0))
    first_kept = _first_kept(context, request)

    def steps() -> Iterator[None]:
        pattern = Sublist((name,))
        found: list[dict[str, object]] = []
        for channel in wanted:
            yield
            if context.has_ended():
                return
            is_match = channel.name == name or pattern.entry_of(channel.name) is not None
            if not is_match or channel.channel_id not in context.store.state.channels_by_id:
                continue
            if len(found) == REPLY_MAX_CHANNELS:
                done({"channels": found, "is_cut": True})
                return
            try:
                found.append(_describe(context, channel) | {"first_kept": first_kept(channel)})
            except CorruptionError as error:
                done(Refusal(f"channel {format_value(channel.name)} cannot be searched: {error}"))
                return
            except RequestError as error:
                done(Refusal(error.wire_text))
                return
        done({"channels": found, "is_cut": False})

    schedule_in_slices(steps(), context.batches.loop, context.monotonic_ns)


def _candidates(context: DataContext, name: str, *, after: int) -> list[Channel]:
    """Return the channels that may match `name`, which is a channel name or a wildcard pattern.

    For a name, this is the one channel. For a pattern, it is the channels with IDs above `after`, and the caller does
    the matching.
    """
    channels = context.store.state.channels
    if name in channels:
        return [channels[name]]
    if not is_pattern(name):
        raise invalid_value("channel", name, PATTERN_ALLOWED)
    if is_literal(name):
        raise RequestError(f"there is no channel {format_value(name)}", field="channel", value=name)
    if context.subscriptions.partition is not None:
        raise invalid_value("channel", name, "names without wildcards, since the channels are partitioned")
    includes_internal = name.startswith(
        INTERNAL_CHANNEL_PREFIX
    )  # a pattern matches internal channels only if it has their prefix
    return [
        one
        for one in channels.values()
        if one.channel_id > after and (includes_internal or not one.name.startswith(INTERNAL_CHANNEL_PREFIX))
    ]


def _describe(context: DataContext, channel: Channel) -> dict[str, object]:
    subscriptions = context.store.state.subscriptions
    return {
        "name": channel.name,
        "id": channel.channel_id,
        "messages": channel.count,
        "bytes": channel.total_bytes,
        "first": channel.first_seq,
        "last": channel.last_seq,
        "subscriptions": len(channel.subscription_ids) + channel.offline_groups,
        "online": sum(subscriptions[one].is_online for one in channel.subscription_ids),
        "group": None if context.moves is None else context.moves.context.group,
    }


def _first_kept(context: DataContext, request: Request) -> Callable[[Channel], int]:
    """Return a function that computes the first sequence that the requested purge would keep in a channel."""
    given = [name for name in ("keep", "before", "to") if name in request]
    if len(given) > 1:
        raise invalid_value(given[1], request[given[1]], f"either {given[0]} or {given[1]}, not both")
    keep, before_ns = number(request, "keep", default=0), number(request, "before", default=0)
    now_ns = context.wall_ns()
    if "before" in request and not 0 < before_ns <= now_ns:
        raise invalid_value("before", before_ns, f"a time in the past, 1 to {now_ns} in Unix nanoseconds")

    def first_kept(channel: Channel) -> int:
        last = min(channel.deliverable_seq - keep, sequence(request, "to", channel, default=channel.last_seq))
        if before_ns:
            last = min(last, context.store.first_message_at_or_after(channel, before_ns) - 1)
        return max(last + 1, channel.first_seq)

    return first_kept


# ---- changing


def _delete(context: DataContext, request: Request, done: Done) -> None:
    """Delete a channel with its messages and subscriptions (B336). Online subscribers receive nothing more.

    If the request has `last`, the deletion is refused unless the channel still ends at that sequence.
    """
    channel = _channel_to_change(context, request)
    if channel is None:
        done({"messages": 0, "subscriptions": 0})
        return
    name = channel.name
    if "last" in request:
        live = context.channels.get(name)  # includes the messages that are not applied yet
        last, now = number(request, "last"), channel.last_seq if live is None else live.seq
        if now != last:
            raise RequestError(
                f"its last sequence is now {now}, not {last}: stop its publishers, or pass --yes",
                field="last",
                value=last,
            )
    context.channels.close(name)
    count = len(channel.subscription_ids) + channel.offline_groups
    ending = context.unapplied.known_in(channel.channel_id)

    def applied(result: Result) -> None:
        context.engine.members_ended(dict.fromkeys(group_key(one) for one in ending if one.queue_group))
        context.sweeper.deletion_decided(channel.channel_id)
        done(result if isinstance(result, Refusal) else {"messages": channel.count, "subscriptions": count})

    def steps() -> Iterator[None]:
        for one in ending:
            if context.has_ended():
                break
            context.subscriptions.stop(one)
            yield
        if context.has_ended():
            done(Refusal(responses.NOT_LEADER))
        else:
            context.channels.delete(name, applied, cost=1 + count // SUBSCRIPTIONS_PER_REQUEST)

    schedule_in_slices(steps(), context.batches.loop, context.monotonic_ns)


def _purge(context: DataContext, request: Request, done: Done) -> None:
    """Remove a channel's messages below the request's sequence `first`, and reply with its new first sequence.

    Removal stops after PURGE_BUDGET_NS, so a large purge takes several requests.
    """
    channel, first = _channel_to_change(context, request), number(request, "first")
    if channel is None:
        done({"messages": 0, "first": first, "is_deleted": True})
        return
    if not 1 <= first <= channel.last_seq + 1:
        raise invalid_value("first", first, f"1 to {channel.last_seq + 1} (the last sequence plus one)")
    before = channel.first_seq
    if first <= before:
        done({"messages": 0, "first": before})
        return

    def within_budget() -> Iterator[int]:
        end_ns = context.monotonic_ns() + PURGE_BUDGET_NS
        for end in first_seq_steps(channel, first):
            yield end
            if context.monotonic_ns() >= end_ns:
                return

    def applied(result: Result) -> None:
        done(result if isinstance(result, Refusal) else _purged(channel, before))

    context.sweeper.remove(channel, within_budget(), applied)


def _purged(channel: Channel, before: int) -> dict[str, int]:
    return {"messages": channel.first_seq - before, "first": channel.first_seq}


def _move(context: DataContext, request: Request, done: Done) -> None:
    """Start moving a channel to the Raft cluster (cluster group) named `to`, or report how far a running move is.

    Clients can use the channel during the move. If `to` is this server's own cluster group, a move in progress is
    cancelled.
    """
    name, to = text(request, "channel"), text(request, "to")
    if context.moves is None:
        raise RequestError("channel moves require partitioning with cluster groups", field="to", value=to)
    if not is_inbox(to) or "." in to:
        raise invalid_value("to", to, "the name of a cluster group")
    if name.startswith(INTERNAL_CHANNEL_PREFIX) or name not in context.store.state.channels:
        raise RequestError(f"there is no channel {format_value(name)} that can be moved", field="channel", value=name)
    donor = context.moves.donor
    if to == context.moves.context.group:
        donor.cancel(name, done)
    else:
        done(donor.offer(name, to))


def _channel_to_change(context: DataContext, request: Request) -> Channel | None:
    """Return the channel that a delete or purge request refers to, or None if that channel no longer exists.

    Both the name and the ID must match, so a channel that was recreated under the same name is not affected.
    """
    name, channel_id = text(request, "channel"), number(request, "id")
    if name in context.channels.deleting:  # checked first: the store may show a deletion that is not durable yet
        raise RequestError(responses.CHANNEL_IS_BEING_DELETED, field="channel", value=name)
    channel = context.store.state.channels.get(name)
    return channel if channel is not None and channel.channel_id == channel_id else None
