"""Replays the original's Raft log to bring its clients and subscriptions up to date for an import. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import cycle
from typing import Final

from store.migrate.original_pb2 import (
    AddClient,
    AddSubscription,
    ClientInfo,
    EndSubscription,
    RaftOperation,
    SubProgress,
    SubscriptionRequest,
    SubState,
)
from store.migrate.recovery import Change, described
from store.migrate.stored import ChannelState, StoredSubscription
from store.migrate.texts import NOT_UTF8_REASON, file_name, is_text

# Start positions in a subscription request. Position 0 means new messages only.
LAST_RECEIVED: Final = 1
SINCE: Final = 2
AT_SEQUENCE: Final = 3
FIRST: Final = 4


@dataclass(slots=True)
class Replay:
    """The original's clients (by ID) and channels (by name), as of the operations replayed so far."""

    clients: dict[str, ClientInfo]
    channels: dict[str, ChannelState]
    changes: list[Change] = field(default_factory=list)
    """Subscriptions that could not be imported, for the import report."""
    _starting_by_time: set[str] = field(default_factory=set)
    """Ack inboxes of the subscriptions whose start position is a timestamp.

    The first message that the log shows as sent to such a subscription determines its starting sequence.
    """

    def apply(self, operation: RaftOperation) -> None:
        match operation.kind:
            case RaftOperation.SUBSCRIBE:
                self._subscribe(operation.subscribe)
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
                self.channels.pop(file_name(operation.channel), None)

    def published(self, channel: str, seq: int) -> None:
        """Raise the last sequence of `channel` to `seq`. Replayed subscriptions derive their start position from it."""
        known = self.channels.setdefault(channel, ChannelState())
        known.last_seq = max(known.last_seq, seq)

    def _connect(self, operation: AddClient) -> None:
        request = operation.request
        if not is_text(request):
            return  # the client's subscriptions are dropped too
        if operation.is_replacing:
            self._disconnect(request.client_id)
        self.clients[request.client_id] = ClientInfo(
            client_id=request.client_id,
            heartbeat_inbox=request.heartbeat_inbox,
            conn_id=request.conn_id,
            protocol=request.protocol,
            ping_interval_s=request.ping_interval_s,
            ping_max_out=request.ping_max_out,
        )

    def _disconnect(self, client_id: str) -> None:
        self.clients.pop(client_id, None)
        for channel in self.channels.values():
            for stored in list(channel.subscriptions.values()):
                if stored.state.client_id == client_id and not stored.state.is_closed:
                    _leave(channel, stored, is_unsubscribe=False)

    def _subscribe(self, operation: AddSubscription) -> None:
        """Add a subscription, or resume an offline durable or durable queue group with its pending messages."""
        request = operation.request
        if not is_text(request):
            self._note_dropped(request)
            return
        channel = self.channels.setdefault(request.channel, ChannelState())
        is_durable = bool(request.durable_name)
        group = f"{request.durable_name}:{request.queue_group}" if is_durable else request.queue_group
        state = SubState(
            client_id=request.client_id,
            queue_group=group if request.queue_group else "",
            inbox=request.inbox,
            ack_inbox=operation.ack_inbox,
            max_in_flight=request.max_in_flight,
            ack_wait_s=request.ack_wait_s,
            durable_name="" if request.queue_group else request.durable_name,
            is_durable=is_durable,
        )
        known = list(_matching(channel, state))
        resumed = next((stored for stored in known if not state.queue_group or not stored.state.client_id), None)
        if resumed is not None:
            state.id, state.last_sent = resumed.state.id, resumed.state.last_sent
            resumed.state = state
            return
        state.id = max(channel.subscriptions, default=0) + 1
        if known:
            state.last_sent = max(stored.state.last_sent for stored in known)
        else:
            last_seq = channel.last_seq
            starts = {LAST_RECEIVED: last_seq - 1, AT_SEQUENCE: request.start_sequence - 1, FIRST: 0}
            state.last_sent = min(max(starts.get(request.start_position, last_seq), 0), last_seq)
            if request.start_position == SINCE:
                self._starting_by_time.add(operation.ack_inbox)
        channel.subscriptions[state.id] = StoredSubscription(state)

    def _note_dropped(self, request: SubscriptionRequest) -> None:
        change = Change(described(request.channel, request), f"dropped: {NOT_UTF8_REASON}")
        if change not in self.changes:
            self.changes.append(change)

    def _end(self, operation: EndSubscription, *, is_unsubscribe: bool) -> None:
        channel = self.channels.get(operation.channel)
        found = None if channel is None else _find(channel, operation.ack_inbox)
        if channel is not None and found is not None:
            _leave(channel, found, is_unsubscribe=is_unsubscribe)

    def _advance(self, progress: SubProgress) -> None:
        channel = self.channels.get(progress.channel)
        found = None if channel is None else _find(channel, progress.ack_inbox)
        if found is None:
            return
        if progress.sent and progress.ack_inbox in self._starting_by_time:
            self._starting_by_time.remove(progress.ack_inbox)
            found.state.last_sent = 0
        found.state.last_sent = max([found.state.last_sent, *progress.sent])
        found.pending |= set(progress.sent)
        found.pending -= set(progress.acked)


def _matching(channel: ChannelState, state: SubState) -> Iterator[StoredSubscription]:
    """Yield the stored subscriptions that are the same durable as `state`, or members of the same queue group."""
    for stored in channel.subscriptions.values():
        if state.queue_group:
            if stored.state.queue_group == state.queue_group:
                yield stored
        elif state.durable_name and (stored.state.client_id, stored.state.durable_name) == (
            state.client_id,
            state.durable_name,
        ):
            yield stored


def _find(channel: ChannelState, ack_inbox: str) -> StoredSubscription | None:
    """Return the online subscription whose ack inbox is `ack_inbox`, or None.

    A close or unsubscribe request may name the subscription's delivery inbox instead (B100), so that is tried second.
    """
    online = [
        stored for stored in channel.subscriptions.values() if stored.state.client_id and not stored.state.is_closed
    ]
    by_inbox = [stored for stored in online if stored.state.inbox == ack_inbox]
    return next(
        (stored for stored in online if stored.state.ack_inbox == ack_inbox), by_inbox[-1] if by_inbox else None
    )


def _leave(channel: ChannelState, stored: StoredSubscription, *, is_unsubscribe: bool) -> None:
    """Close or unsubscribe a subscription. A durable that is only closed is kept offline.

    A queue member's pending messages go to the other members. If it was the last member of a durable queue group, they
    stay with the offline queue group.
    """
    state = stored.state
    others = [member for member in _matching(channel, state) if member is not stored and member.state.client_id]
    if state.queue_group and others:
        others[0].state.last_sent = max(others[0].state.last_sent, state.last_sent)
        for seq, member in zip(sorted(stored.pending), cycle(others), strict=False):
            member.pending.add(seq)
    if (state.is_durable or state.durable_name) and not is_unsubscribe and not (state.queue_group and others):
        if state.queue_group:
            state.client_id = ""
        else:
            state.is_closed = True
        return
    del channel.subscriptions[state.id]
