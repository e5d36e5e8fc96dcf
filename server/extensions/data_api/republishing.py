"""Republishes stored messages in order, with new sequences and timestamps, for copies and dead-letter replays.

Messages are proposed in chunks, and a chunk never spans log entries. Clients are served between chunks, and the number
of chunks awaiting commit is bounded. A request runs for at most REQUEST_BUDGET_NS and then reports its progress, so
that the caller can continue with another request.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from server.errors import RequestError
from server.extensions.data_api.context import DataContext, Done
from server.extensions.data_api.fields import format_value
from server.protocol import names, responses
from server.protocol.stan_pb2 import MsgProto, PubMsg
from server.runtime.time_slices import TIME_SLICE_NS
from store.entries.operations import Expire
from store.errors import CorruptionError, UnreadableError
from store.machine.state import Channel, Refusal, Result

REQUEST_BUDGET_NS: Final = 1_000_000_000
"""Time after which a request stops adding chunks, in nanoseconds."""

CHUNK_MAX_BYTES: Final = 1024 * 1024
CHUNK_MAX_COUNT: Final = 500
"""Maximum number of messages that are republished together in one log entry.

Each may go to a different channel, and an entry is applied without yielding to the event loop.
"""

CHUNKS_IN_FLIGHT_MAX: Final = 16
"""Maximum number of chunks that are proposed but not yet applied. The log can commit several at once."""

DAMAGE_MAX: Final = 500
"""Maximum number of corrupted sequence ranges that one reply reports."""

CHANNEL_ALLOWED: Final = "1 to 255 bytes without whitespace, control characters, /, * or >, and no empty token"
"""The rules for a channel name, as stated in an error message."""


@dataclass(slots=True)
class Republisher:
    """Republishes messages `next_seq` to `last_seq` of the channel `source` for one data API request."""

    context: DataContext
    source: Channel
    next_seq: int
    last_seq: int
    destination: Callable[[MsgProto], tuple[str, str]]
    """Returns a message's target channel and reply subject, or raises RequestError to stop before that message."""
    done: Done
    removes_originals: bool
    """Whether the entry that republishes messages also removes them from the start of `source`.

    If so, republishing stops at the first corrupted message. Otherwise it skips corrupted messages.
    """
    _position: int = 0
    """The sequence at which the next chunk begins."""
    _chunks_in_flight: int = 0
    """The number of chunks that are proposed but not yet applied."""
    _count: int = 0
    _damage: list[tuple[int, int, str]] = field(default_factory=list)
    _reason: str = ""
    """The error that stopped republishing early, or "" if there is none."""
    _uncertain: int = 0
    """The end (exclusive) of the source sequences whose republishing may or may not have been committed because
    leadership was lost, or 0 if there are none."""
    _is_ended: bool = False
    """Whether the last chunk of this request has been proposed."""
    _deadline_ns: int = 0

    def start(self) -> None:
        """Start republishing. On success or failure, `done` receives a reply with the count and where to continue."""
        self._deadline_ns = self.context.monotonic_ns() + REQUEST_BUDGET_NS
        self._position = self.next_seq
        self._advance()

    def _advance(self) -> None:
        """Add the next chunk of messages to the pending log entry, or finish the request if none are left."""
        batches, begin = self.context.batches, self._position
        self._reason = self._reason or self._stop_reason()
        is_budget_spent = self.context.monotonic_ns() >= self._deadline_ns or len(self._damage) >= DAMAGE_MAX
        count = 0 if self._reason or is_budget_spent or begin > self.last_seq else self._add_chunk()
        next_position = self._position
        if next_position == begin:
            self._is_ended = True
            self._reply_if_finished()
            return

        def applied(result: Result) -> None:
            self._chunks_in_flight -= 1
            if isinstance(result, Refusal):
                self._refused(result.text, next_position)
            else:
                self.next_seq = next_position
                self._count += count
                if self.removes_originals:
                    self.context.sweeper.limit_warnings.note_first_seq(self.source)
            if self._chunks_in_flight == CHUNKS_IN_FLIGHT_MAX - 1 and not self._is_ended:
                batches.loop.call_soon(self._advance)
            self._reply_if_finished()

        self._chunks_in_flight += 1
        # An Expire that removes nothing still provides a callback for when the chunk is applied.
        batches.add(Expire(self.source.channel_id, next_position if self.removes_originals else 0), applied)
        if self._chunks_in_flight < CHUNKS_IN_FLIGHT_MAX:
            batches.loop.call_soon(self._advance)

    def _stop_reason(self) -> str:
        context, source = self.context, self.source
        if context.batches.shell.is_stopping:
            return responses.NOT_LEADER
        if context.channels.get(source.name) is None or source.channel_id not in context.store.state.channels_by_id:
            return f"channel {format_value(source.name)} is being deleted"
        return ""

    def _refused(self, text: str, next_position: int) -> None:
        """Record the error `text` of a chunk of republished messages that ends before source sequence `next_position`.

        The chunk was either refused, or its outcome is unknown because leadership was lost.
        """
        if text == responses.OUTCOME_UNKNOWN:
            self._reason, self._uncertain = text, next_position
        self._reason = self._reason or text

    def _add_chunk(self) -> int:
        """Add one chunk of messages to the pending log entry, advance the position, and return their number."""
        context = self.context
        limit = min(CHUNK_MAX_COUNT, self.last_seq - self._position + 1)
        try:
            seq, found = context.store.read_messages(self.source, self._position, limit, CHUNK_MAX_BYTES)
        except CorruptionError as error:
            if isinstance(error, UnreadableError) or self.removes_originals:
                self._reason = str(error)
            else:
                next_position = min(context.store.next_block(self.source, self._position), self.last_seq + 1)
                self._damage.append((self._position, next_position - 1, str(error)))
                self._position = next_position
            return 0
        self._position = min(seq, self.last_seq + 1)
        pause_ns = context.monotonic_ns() + TIME_SLICE_NS
        count = 0
        for message in found[: max(self.last_seq + 1 - seq, 0)]:
            try:
                self._add(MsgProto.FromString(message))
            except RequestError as error:
                self._reason = f"message {self._position}: {error.wire_text}"
                break
            self._position += 1
            count += 1
            if context.monotonic_ns() >= pause_ns:
                break
        return count

    def _add(self, message: MsgProto) -> None:
        """Add one message to the pending log entry, with the same checks as a client's publish. Raises RequestError."""
        context = self.context
        name, reply = self.destination(message)
        check_target(context, name)
        channel = context.gate.storable(PubMsg(subject=name, reply=reply, data=message.data), name)
        context.batches.publish(channel, reply, message.data)

    def _reply_if_finished(self) -> None:
        """Send the reply once the last chunk has been applied or refused.

        `count` messages were republished, all with source sequences below `next`. `stopped` is the error that ended the
        request early. It is unknown whether the messages from `next` to just before `uncertain` were also republished.
        """
        if self._chunks_in_flight or not self._is_ended:
            return
        answer: dict[str, object] = {
            "count": self._count,
            "next": self.next_seq,
            "last": self.last_seq,
            "damage": self._damage,
        }
        if self._reason:
            answer["stopped"] = self._reason
        if self._uncertain:
            answer["uncertain"] = self._uncertain
        self.done(answer)


def check_target(context: DataContext, name: str) -> None:
    """Raise RequestError if `name` is not a valid channel name, or if the channel belongs to another server."""
    partition = context.subscriptions.partition
    if not (names.is_channel(name) or name in context.store.state.channels):
        raise RequestError(
            f"channel cannot be {format_value(name)}, allowed: {CHANNEL_ALLOWED}", field="channel", value=name
        )
    if partition is not None and not partition.has(name):
        raise RequestError(f"channel {format_value(name)} belongs to another server", field="channel", value=name)
