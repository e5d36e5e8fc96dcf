"""Replays the original's Raft log to bring its clients and subscriptions up to date for an import. Pure.

The original logs a request first, and decides whether to refuse it when it applies the entry. The replay makes the same
decisions, so the result is what a restart of the original would recover. Three things need more than that:

- The log does not record the limit on subscriptions. Later entries show whether it was exceeded (`_outcomes`).
- A restart loses a departed queue member's pending messages if their move was never logged (`_Reassignment`).
- A restart resolves a start position against the channel's final content, and can skip messages as a result. The replay
  resolves it against the channel as it was at the request.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from itertools import cycle
from typing import Final

from store.errors import CorruptionError
from store.original.original_pb2 import (
    AddClient,
    AddSubscription,
    ClientInfo,
    EndSubscription,
    Message,
    RaftOperation,
    SubProgress,
    SubscriptionRequest,
    SubState,
)
from store.original.recovery import Change, described
from store.original.stored import ChannelState, StoredSubscription
from store.original.texts import NOT_UTF8_REASON, file_name, is_text

# Start positions in a subscription request. Position 0 means new messages only.
LAST_RECEIVED: Final = 1
SINCE: Final = 2
AT_SEQUENCE: Final = 3
FIRST: Final = 4


def _outcomes(operations: Iterable[RaftOperation]) -> dict[str, bool | None]:
    """Return whether each request, by ack inbox, can have created a subscription, or None if the log does not show it.

    A request carries the channel's next free subscription ID, so it created nothing if the channel's next request
    carries the same ID. A later entry with its ack inbox proves that a leader accepted it, perhaps under new limits.
    """
    outcomes: dict[str, bool | None] = {}
    latest: dict[tuple[str, int], AddSubscription] = {}
    with suppress(CorruptionError):  # the replay raises it, after it has applied the readable entries
        for operation in operations:
            outcomes |= {progress.ack_inbox: True for progress in operation.progress}
            outcomes[operation.end.ack_inbox] = True
            if (added := operation.subscribe).id:
                channel = added.request.channel, operation.channel_id
                if (previous := latest.get(channel)) is not None and outcomes[previous.ack_inbox] is None:
                    outcomes[previous.ack_inbox] = previous.id != added.id
                latest[channel] = added
                outcomes[added.ack_inbox] = None
    return outcomes


@dataclass(slots=True)
class _Reassignment:
    """The pending messages of departed queue members, until the log shows what became of them.

    The leader distributes them round-robin to the remaining members. Up to a second later it logs one entry with
    deliveries for each recipient, which omits messages that were acknowledged in the meantime. A message that no entry
    mentions is therefore acknowledged once all recipients have an entry. Until then it may still be pending.
    """

    seqs: set[int]
    recipients: int
    logged: set[str] = field(default_factory=set)
    """Ack inboxes of the queue members whose deliveries have been logged since the last departure."""

    def note(self, progress: SubProgress) -> None:
        self.seqs.difference_update(progress.sent, progress.acked)
        if progress.sent:
            self.logged.add(progress.ack_inbox)
        if len(self.logged) >= self.recipients:
            self.seqs.clear()


@dataclass(slots=True)
class Replay:
    """The original's clients (by ID) and channels (by name). They start as those of its last snapshot."""

    clients: dict[str, ClientInfo]
    channels: dict[str, ChannelState]
    max_subs: Callable[[str], int]
    """A function that returns a channel's configured limit on subscriptions, or 0 if it has none or it is unknown."""
    changes: list[Change] = field(default_factory=list)
    """Subscriptions that could not be imported, for the import report."""
    deletions: dict[str, int] = field(default_factory=dict)
    """The channels that the log deletes, each with the position of the operation that last deleted it."""
    _position: int = 0
    _outcomes: Callable[[], dict[str, bool | None]] = dict
    _created: dict[str, set[int]] = field(default_factory=dict)
    """IDs of the subscriptions that the log has created, by channel. The original counts only these towards a limit."""
    _reassignments: dict[str, dict[str, _Reassignment]] = field(default_factory=dict)
    """The latest reassignment in each queue group, by channel and queue group."""
    _inherited: dict[str, tuple[set[int], set[int]]] = field(default_factory=dict)
    """For the last member of each offline queue group, by ack inbox: its pending set, and the unlogged moves to it.

    If its client was replaced or timed out, the leader logs its deliveries only after the close.
    """
    _starting_by_time: set[str] = field(default_factory=set)
    """Ack inboxes of the subscriptions whose start position is a timestamp, which only old versions log.

    The first message that the log shows as sent to such a subscription determines its starting sequence.
    """

    def run(self, log: Callable[[], Iterable[RaftOperation]]) -> None:
        """Apply the operations that `log` returns. It is called twice if they create a subscription.

        Raises CorruptionError, in which case the operations before the damage remain applied.
        """
        self._outcomes = cache(lambda: _outcomes(log()))
        try:
            for operation in log():
                self._apply(operation)
                self._position += 1
        finally:
            self._finish_reassignments()

    def _apply(self, operation: RaftOperation) -> None:
        match operation.kind:
            case RaftOperation.PUBLISH:
                self._publish(operation)
            case RaftOperation.SUBSCRIBE:
                self._subscribe(operation.subscribe, operation.channel_id)
            case RaftOperation.REMOVE_SUBSCRIPTION | RaftOperation.CLOSE_SUBSCRIPTION:
                self._end(operation.end, is_unsubscribe=operation.kind == RaftOperation.REMOVE_SUBSCRIPTION)
            case RaftOperation.PROGRESS:
                for progress in operation.progress:
                    self._advance(progress)
            case RaftOperation.CONNECT:
                self._connect(operation.connect)
            case RaftOperation.DISCONNECT:
                self._disconnect(operation.disconnect.client_id)
            case RaftOperation.DELETE_CHANNEL:
                name = file_name(operation.channel)
                known = self.channels.get(name, ChannelState()).channel_id
                if not known or operation.channel_id in (0, known):
                    self._delete(name)

    def _publish(self, operation: RaftOperation) -> None:
        for last in map(Message.FromString, operation.publish.messages[-1:]):  # a batch has one channel
            if channel := self._channel(file_name(last.subject), operation.channel_id):
                channel.last_seq = max(channel.last_seq, last.sequence)

    def _channel(self, name: str, channel_id: int) -> ChannelState | None:
        """Return the channel that an operation names, or None if it is outdated. A higher ID recreates the channel."""
        if name in self.channels and 0 < self.channels[name].channel_id < channel_id:
            self._delete(name)
        channel = self.channels.setdefault(name, ChannelState(channel_id=channel_id))
        return None if channel.is_newer_than(channel_id) else channel

    def _delete(self, name: str) -> None:
        self.channels.pop(name, None)
        self._created.pop(name, None)
        self._reassignments.pop(name, None)
        self.deletions[name] = self._position

    def _connect(self, operation: AddClient) -> None:
        request = operation.request
        if operation.is_replacing:
            self._disconnect(request.client_id)
        # Only parsing can fill a string field that is not UTF-8. The two types number all but two fields alike.
        info = ClientInfo.FromString(request.SerializeToString())
        info.DiscardUnknownFields()
        info.conn_id, info.protocol = request.conn_id, request.protocol
        self.clients.setdefault(request.client_id, info)

    def _disconnect(self, client_id: str) -> None:
        self.clients.pop(client_id, None)
        for name, channel in self.channels.items():
            for key, stored in list(channel.subscriptions.items()):
                if stored.state.client_id == client_id and _is_online(stored):
                    self._leave(name, key, is_unsubscribe=False)

    def _subscribe(self, operation: AddSubscription, channel_id: int) -> None:
        """Add a subscription, or resume an offline durable or durable queue group, unless the original refused to."""
        request = operation.request
        if not is_text(request):
            self._note_dropped(request, NOT_UTF8_REASON)
            return
        channel = self._channel(request.channel, channel_id)
        if channel is None or request.client_id not in self.clients:
            return
        if request.queue_group and ":" in request.durable_name:
            return
        if _find(channel, operation.ack_inbox) is not None:
            return  # a snapshot can include the effects of entries after its index
        state = _requested(operation)
        known = _matching(request.channel, channel, state)
        offline = next((key for key, stored in known.items() if not _is_online(stored)), None)
        if offline is not None:
            stored = channel.subscriptions.pop(offline)
            state.id = stored.state.id
            state.last_sent = stored.state.last_sent
            state.is_durable = True
            _add(channel, StoredSubscription(state, stored.pending))
        elif (state.queue_group or not known) and self._had_room(channel, operation):
            positions = [stored.state.last_sent for stored in known.values()]
            state.last_sent = max(positions) if known else self._start(channel, operation)
            _add(channel, StoredSubscription(state))
            self._created.setdefault(request.channel, set()).add(state.id)

    def _had_room(self, channel: ChannelState, operation: AddSubscription) -> bool:
        """Return whether the limit on subscriptions allowed a new one.

        The configured limit may not be the one that applied, and a wrong refusal leaves a subscriber without messages.
        It therefore decides only if the log does not, and only if the channel is exactly at that limit.
        """
        if (outcome := self._outcomes().get(operation.ack_inbox, True)) is not None:
            return outcome
        name = operation.request.channel
        count = len(self._created.get(name, set()) & {stored.state.id for stored in channel.subscriptions.values()})
        if not 0 < count == self.max_subs(name):
            return True
        self._note_dropped(operation.request, f"the original refuses it with max_subs {count}")
        return False

    def _start(self, channel: ChannelState, operation: AddSubscription) -> int:
        """Return the sequence after which a new subscription starts."""
        request, last_seq = operation.request, channel.last_seq
        if request.start_position == SINCE:
            self._starting_by_time.add(operation.ack_inbox)
        starts = {LAST_RECEIVED: last_seq - 1, AT_SEQUENCE: request.start_sequence - 1, FIRST: 0}
        return min(max(starts.get(request.start_position, last_seq), 0), last_seq)

    def _note_dropped(self, request: SubscriptionRequest, reason: str) -> None:
        change = Change(described(request.channel, request), f"dropped: {reason}")
        if change not in self.changes:
            self.changes.append(change)

    def _end(self, operation: EndSubscription, *, is_unsubscribe: bool) -> None:
        """Close or unsubscribe a subscription, if the request comes from its own client."""
        channel = self.channels.get(operation.channel, ChannelState())
        key = _find(channel, operation.ack_inbox, or_inbox=True)
        if key is not None and channel.subscriptions[key].state.client_id == operation.client_id:
            self._leave(operation.channel, key, is_unsubscribe=is_unsubscribe)

    def _advance(self, progress: SubProgress) -> None:
        if progress.sent and progress.ack_inbox in self._inherited:
            pending, moved = self._inherited.pop(progress.ack_inbox)
            pending -= moved - set(progress.sent).difference(progress.acked)
        channel = self.channels.get(progress.channel, ChannelState())
        if (key := _find(channel, progress.ack_inbox)) is None:
            return
        subscription = channel.subscriptions[key]
        if progress.sent and progress.ack_inbox in self._starting_by_time:
            self._starting_by_time.remove(progress.ack_inbox)
            subscription.state.last_sent = 0
        subscription.state.last_sent = max([subscription.state.last_sent, *progress.sent])
        subscription.pending.update(progress.sent)
        subscription.pending.difference_update(progress.acked)
        if reassignment := self._reassignments.get(progress.channel, {}).get(subscription.state.queue_group):
            reassignment.note(progress)

    def _leave(self, name: str, key: int, *, is_unsubscribe: bool) -> None:
        """Close or unsubscribe a subscription. A closed durable, or last member of a durable queue group, is kept."""
        channel = self.channels[name]
        stored = channel.subscriptions[key]
        state = stored.state
        reassignments = self._reassignments.setdefault(name, {})
        earlier = reassignments.pop(state.queue_group, None)
        moved = earlier.seqs - stored.pending if earlier else set()
        stored.pending |= moved  # this member may have received them
        members = _matching(name, channel, state).values() if state.queue_group else ()
        if others := [member for member in members if member is not stored and _is_online(member)]:
            others[0].state.last_sent = max(others[0].state.last_sent, state.last_sent)
            reassignments[state.queue_group] = _Reassignment(stored.pending, min(len(stored.pending), len(others)))
            del channel.subscriptions[key]
        elif is_unsubscribe or not (state.is_durable or state.durable_name):
            del channel.subscriptions[key]
        elif state.queue_group:
            state.client_id = ""
            self._inherited[state.ack_inbox] = stored.pending, moved
        else:
            state.is_closed = True

    def _finish_reassignments(self) -> None:
        """Distribute the messages whose reassignment the original did not log, so that they are redelivered."""
        for name, reassignments in self._reassignments.items():
            for group, reassignment in reassignments.items():
                members = _matching(name, self.channels[name], SubState(queue_group=group)).values()
                for seq, member in zip(sorted(reassignment.seqs), cycle(members), strict=False):
                    member.pending.add(seq)
                    member.state.last_sent = max(member.state.last_sent, seq)


def _requested(operation: AddSubscription) -> SubState:
    """Return the subscription that a request describes, without its position."""
    request = operation.request
    is_durable = bool(request.durable_name)
    group = f"{request.durable_name}:{request.queue_group}" if is_durable else request.queue_group
    return SubState(
        id=operation.id,
        client_id=request.client_id,
        queue_group=group if request.queue_group else "",
        inbox=request.inbox,
        ack_inbox=operation.ack_inbox,
        max_in_flight=request.max_in_flight,
        ack_wait_s=request.ack_wait_s,
        durable_name="" if request.queue_group else request.durable_name,
        is_durable=is_durable,
    )


def _add(channel: ChannelState, stored: StoredSubscription) -> None:
    channel.subscriptions[next(reversed(channel.subscriptions), 0) + 1] = stored


def _is_online(stored: StoredSubscription) -> bool:
    return bool(stored.state.client_id) and not stored.state.is_closed


def _matching(name: str, channel: ChannelState, state: SubState) -> dict[int, StoredSubscription]:
    """Return the subscriptions of the channel `name` that are the same durable as `state`, or in its queue group."""

    def identity(one: SubState) -> tuple[str, str]:
        # The original joins the three names with hyphens, so the durables of two clients can be one and the same.
        return one.queue_group, one.durable_name and f"{one.client_id}-{name}-{one.durable_name}"

    wanted = identity(state)
    if not any(wanted):
        return {}
    return {key: stored for key, stored in channel.subscriptions.items() if identity(stored.state) == wanted}


def _find(channel: ChannelState, ack_inbox: str, *, or_inbox: bool = False) -> int | None:
    """Return the key of the online subscription whose ack inbox is `ack_inbox`, or None.

    A close or unsubscribe request may name the delivery inbox instead (B100), which `or_inbox` allows. That selects the
    latest subscription with this inbox.
    """
    by_inbox = None
    for key, stored in channel.subscriptions.items():
        if stored.state.ack_inbox == ack_inbox and _is_online(stored):
            return key
        if or_inbox and stored.state.inbox == ack_inbox and _is_online(stored):
            by_inbox = key
    return by_inbox
