"""Republishes stored messages in order, with new sequences and timestamps, for copies and dead-letter replays.

Messages are proposed in chunks, and a chunk never spans log entries. Clients are served between chunks, and the number
of chunks awaiting commit is bounded. A request adds chunks for at most REQUEST_BUDGET_NS and then reports its progress,
so that the caller can continue with another request.

A message for a channel of another cluster group is appended to an outbox, from which it is forwarded (O796).
"""

from dataclasses import dataclass, field
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from server.broker.loading import after_load
from server.broker.requests.administration import RangeRemoval
from server.broker.retention.room import CopyAllowances
from server.broker.source_refusals import refusal_in
from server.errors import RequestError
from server.extensions.port import BrokerPort, Committed, Handlers, Respond
from server.protocol import names, responses
from server.protocol.data_api import InvalidValueError, format_value
from server.protocol.dead_letter import DeadLetter
from server.protocol.error_codes import protocol_code
from server.protocol.republishing_requests import (
    CheckRepublish,
    DeadLetterSettings,
    ProbeTarget,
    ReadDeadLetterSettings,
    ReplayDeadLetters,
    Republished,
    RepublishMessages,
)
from server.protocol.stan_pb2 import MsgProto
from server.runtime.time_slices import TIME_SLICE_NS
from stan_common.shell import command_line
from store.errors import CorruptionError, MessageLoad, NotLoadedError, UnreadableError
from store.files.room import STEP_BYTES
from store.machine.state import Channel, Refusal, Result

NEWER_SHARE: Final = 0.01
"""The share of a channel that may be published between the start of a command and its request to copy all of it."""

REQUEST_BUDGET_NS: Final = 1_000_000_000
"""Time after which a request stops adding chunks, in nanoseconds."""

FORWARDING_WAIT_NS: Final = 5_000_000_000
"""Extra time for which the final request of a copy or replay waits for outboxes to empty, in nanoseconds."""

SPACE_WAIT_NS: Final = 10_000_000_000
"""Time after REQUEST_BUDGET_NS for which a copy waits for disk space, in nanoseconds.

Until the store has written a chunk and the journal has shrunk, the chunk is counted twice against the free space, at
its uncompressed size. A copy that fits can therefore lack space for a moment. The reply must still arrive before
`stan-admin` times out.
"""

POLL_INTERVAL_S: Final = 0.02
"""Interval at which a paused request checks whether it can continue, in seconds."""

CHUNK_MAX_BYTES: Final = 1024 * 1024
CHUNK_MAX_COUNT: Final = 500
"""Maximum number of messages that are republished together in one log entry.

Each may go to a different channel, and an entry is applied without yielding to the event loop.
"""

CHUNKS_IN_FLIGHT_MAX: Final = 16
"""Maximum number of chunks that are proposed but not yet applied. The log can commit several at once."""

DAMAGE_MAX: Final = 500
"""Maximum number of corrupted or removed sequence ranges that one reply reports."""

CHANNEL_ALLOWED: Final = "1 to 255 bytes without whitespace, control characters, /, * or >, and no empty token"
"""The rules for a channel name, as stated in an error message."""


def handlers(port: BrokerPort) -> Handlers:
    running: set[Republisher] = set()

    def copy(request: RepublishMessages, done: Respond[Republished]) -> None:
        channel = port.admin.channel(request.channel)
        _check_name(port, request.target)
        port.destinations.resolve(request.target, "", b"")
        if refusal := _copy_refusal(port, request.target):
            raise RequestError(refusal, field="target", value=request.target)
        first, last = max(request.first, port.first_unexpired(channel)), _last(channel, request.last)
        # The channel's average size can be far too high for a part of it, so such a copy is checked while it runs.
        is_whole = first == port.first_unexpired(channel) and channel.last_seq - last <= channel.count * NEWER_SHARE
        if is_whole and (text := _copy_shortage(port, request)):
            raise RequestError(text, field="target", value=request.target)
        start = request.first if request.first > 1 else first  # a missing start is reported, but 1 means the oldest
        Republisher(port, running, channel, start, last, request.target, done).start()

    def replay(request: ReplayDeadLetters, done: Respond[Republished]) -> None:
        channel = port.admin.channel(request.channel)
        last = _last(channel, request.last)
        if any(other.source is channel and other.is_replay for other in running):  # it would republish messages twice
            text = f"dead letters of {format_value(channel.name)} are already being replayed"
            raise RequestError(text, field="channel", value=channel.name)
        removal = RangeRemoval(channel.channel_id, "replay", last, request.requester)
        Republisher(port, running, channel, port.first_unexpired(channel), last, None, done, removal).start()

    def settings(request: ReadDeadLetterSettings, done: Respond[DeadLetterSettings]) -> None:
        limits = port.configured_limits(request.name)
        target = limits.dead_letter_channel(request.name)
        reply = DeadLetterSettings(
            max_deliveries=limits.max_deliveries,
            dead_letters=target,
            max_msgs=limits.max_msgs,
            max_bytes=limits.max_bytes,
            max_subs=limits.max_subs,
            max_age_ns=limits.max_age_ns,
            max_inactivity_ns=limits.max_inactivity_ns,
            group=port.options.cluster_group,
            has_stream=bool(port.bridge.settings_of(request.name)),
            switches=(
                *(one for one in ("remove_acked", "refuse_when_full", "single_active") if getattr(limits, one)),
                *(f"keep_for {format_value(name)}" for name in limits.keep_for),
            ),
        )
        done(reply)

    def end() -> None:
        for republisher in tuple(running):
            republisher.advance()

    port.shell.at_end(end)
    return {
        RepublishMessages: copy,
        CheckRepublish: partial(_check_copy, port),
        ReplayDeadLetters: replay,
        ProbeTarget: partial(_probe, port),
        ReadDeadLetterSettings: settings,
    }


def _last(channel: Channel, wanted: int | None) -> int:
    return channel.deliverable_seq if wanted is None else min(wanted, channel.deliverable_seq)


def _copy_refusal(port: BrokerPort, name: str) -> str:
    if not (refusal := port.write_refusal(name)):
        return ""
    return f"the {refusal.moved} of channel {format_value(name)} have moved to JetStream: publish to its stream instead"


def _with_way_out(text: str, name: str) -> str:
    """Add to the error `text` of a replay to channel `name` how to proceed, if its applications have moved."""
    if (refusal := refusal_in(text)) is None:
        return text
    move_back = command_line("stan-admin jetstream move-publishers", [name], ["--back"])
    return f"{text}. To replay, {refusal.way_back.format(channel=format_value(name), move_back=move_back)}"


def _copy_shortage(port: BrokerPort, request: RepublishMessages | CheckRepublish) -> str:
    """Describe the disk space that a copy lacks, or return "". Its messages are assumed to have the average size."""
    source, limits = port.admin.channel(request.channel), port.configured_limits(request.target)
    if limits.remove_acked or not port.serves(request.target):  # workers or an outbox remove the copies meanwhile
        return ""
    count = _last(source, request.last) + 1 - max(request.first, port.first_unexpired(source))
    target = port.state.channels.get(request.target)
    held_count, held_bytes = (0, 0) if target is None else (target.count, target.counted_bytes)
    if limits.max_msgs:
        count = min(count, limits.max_msgs - held_count)
    size = count * source.total_bytes // max(source.count, 1)
    if limits.max_bytes:
        size = min(size, (limits.max_bytes - held_bytes) * source.total_bytes // max(source.counted_bytes, 1))
    text = port.disk.store_shortage("the copy", size) if size > STEP_BYTES else ""
    return text and f"{text}: enlarge the volume, or copy fewer messages"


def _check_copy(port: BrokerPort, request: CheckRepublish, done: Respond[str]) -> None:
    if text := _copy_refusal(port, request.target) or _copy_shortage(port, request):
        done(text)
    else:
        _probe(port, request, done)


def _probe(port: BrokerPort, request: ProbeTarget | CheckRepublish, done: Respond[str]) -> None:
    async def run() -> None:
        refusal = port.write_refusal(request.target)
        text = refusal.text if refusal else port.storage_refusal(request.target)
        text = text or await port.destinations.unreachable_reason(request.target)
        done(_with_way_out(text, request.target))

    _check_name(port, request.target)
    port.shell.start(run, f"Probing channel {format_value(request.target)}", retry_s=None)


@dataclass(slots=True, eq=False)
class Republisher:
    """Republishes messages `next_seq` to `last_seq` of the channel `source` for one data API request."""

    port: BrokerPort
    running: set[Republisher]
    """All of this leader's unfinished copy and replay requests. Every instance shares this set."""
    source: Channel
    next_seq: int
    last_seq: int
    target: str | None
    """The channel to copy to, or None to replay dead letters."""
    done: Respond[Republished]
    removal: RangeRemoval | None = None
    """What a replay is to remove, for the log."""
    _position: int = 0
    _chunks_in_flight: int = 0
    _has_committed: bool = False
    _count: int = 0
    _added_bytes: int = 0
    _damage: list[tuple[int, int, str]] = field(default_factory=list)
    _reason: str = ""
    """The error that stopped republishing early, or "" if there is none."""
    _uncertain: int = 0
    """The sequence after the last message whose commit is in doubt because leadership was lost, or 0."""
    _is_ended: bool = False
    """Whether the last chunk of this request has been proposed."""
    _must_wait: bool = False
    """Whether republishing is paused, because the source channel is moving or the target is unreachable or full."""
    _full: str = ""
    _outboxes: set[str] = field(default_factory=set)
    _deadline_ns: int = 0

    @property
    def is_replay(self) -> bool:
        """Whether the messages are dead letters to return to their channels, and to remove in the same entry.

        A replay stops at the first corrupted message, whereas a copy skips it.
        """
        return self.target is None

    def start(self) -> None:
        """Start republishing. On success or failure, `done` receives a reply with the count and where to continue."""
        self._deadline_ns = self.port.shell.monotonic_ns() + REQUEST_BUDGET_NS
        self._position = self.next_seq
        self.running.add(self)
        self.advance()

    def advance(self) -> None:
        """Add the next chunk of messages to the pending log entry, or finish the request if none are left."""
        if self._is_ended:
            self._reply_if_finished()
            return
        shell, begin = self.port.shell, self._position
        self._reason = self._reason or self._stop_reason()
        has_more = begin <= self.last_seq and self.port.serves(self.source.name)
        if has_more and self._waits_for_room():
            shell.call_later(POLL_INTERVAL_S, self.advance)
            return

        is_budget_spent = self.port.shell.monotonic_ns() >= self._deadline_ns or len(self._damage) >= DAMAGE_MAX
        is_over = self._reason or is_budget_spent or not has_more
        self._must_wait = not is_over and self.port.is_frozen(self.source.name)
        try:
            count = 0 if is_over or self._must_wait else self._add_chunk()
        except NotLoadedError as missing:
            self._advance_after(missing.load)
            return
        next_position = self._position
        if next_position == begin and self._must_wait:
            shell.call_later(POLL_INTERVAL_S, self.advance)
            return
        if next_position == begin:
            self._is_ended = True
            self._reply_if_finished()
            return

        def applied(result: Result) -> None:
            self._chunks_in_flight -= 1
            if isinstance(result, Refusal):
                self._refused(result.text, next_position)
            else:
                self._has_committed = True
                self.next_seq = next_position
                self._count += count
            if self._chunks_in_flight == CHUNKS_IN_FLIGHT_MAX - 1 and not self._is_ended:
                shell.call_soon(self.advance)
            self._reply_if_finished()

        self._chunks_in_flight += 1
        # Removing nothing still provides a callback for when the chunk is applied.
        self.port.admin.remove_before(self.source, next_position if self.is_replay else 0, applied, self._note())
        if self._chunks_in_flight < CHUNKS_IN_FLIGHT_MAX:
            shell.call_soon(self.advance)

    def _note(self) -> str:
        if self.removal is None:
            return ""
        last = self._position - 1 if self._reason else self.last_seq
        return self.port.admin.note_once(self.source, self.removal, last)

    def _advance_after(self, load: MessageLoad) -> None:
        """Resume after the database read `load` or one poll interval, so that a slow read cannot delay the reply."""
        calls = [self.advance]

        def advance_once() -> None:
            timer.cancel()
            if calls:
                calls.pop()()

        timer = self.port.shell.call_later(POLL_INTERVAL_S, advance_once)
        after_load(self.port.shell, load, advance_once)

    def _stop_reason(self) -> str:
        if self.port.shell.is_stopping:
            return responses.NOT_LEADER
        port, name = self.port, self.source.name
        is_moving = name in port.state.offered or name in port.state.homes
        if port.admin.is_open(self.source) or not port.serves(name) or (is_moving and port.is_frozen(name)):
            return ""  # after a move, the caller continues with the channel's new owner
        return f"channel {format_value(name)} is being deleted"

    def _waits_for_room(self) -> bool:
        """Return whether a copy must wait for disk space, and stop it if the wait has timed out (O617).

        A replay never waits for disk space, because it removes as much as it adds.
        """
        if self._reason or self.is_replay or self._added_bytes < STEP_BYTES:
            return False
        text = self.port.disk.store_shortage("the next step of the copy", CHUNK_MAX_BYTES)
        if text and self.port.shell.monotonic_ns() < self._deadline_ns + SPACE_WAIT_NS:
            return True
        self._reason = text
        return False

    def _refused(self, text: str, next_position: int) -> None:
        """Record that the chunk which ends before `next_position` was refused, or that its outcome is unknown."""
        if text == responses.OUTCOME_UNKNOWN:
            self._reason = text
            self._uncertain = next_position
        self._reason = self._reason or text

    def _add_chunk(self) -> int:
        """Add one chunk of messages to the pending log entry, advance the position, and return their number."""
        port = self.port
        if self._position < (oldest := port.first_unexpired(self.source)):
            self._skip_removed(min(oldest, self.last_seq + 1))
            if self._position > self.last_seq:
                return 0
        limit = min(CHUNK_MAX_COUNT, self.last_seq - self._position + 1)
        try:
            seq, messages = port.store.reads.read_messages(self.source, self._position, limit, CHUNK_MAX_BYTES)
        except CorruptionError as error:
            self._reason = str(error) if isinstance(error, UnreadableError) or self.is_replay else self._skip(error)
            return 0
        self._position = min(seq, self.last_seq + 1)
        pause_ns = port.shell.monotonic_ns() + TIME_SLICE_NS
        count = 0
        allowances: CopyAllowances = {}
        for message in messages[: max(self.last_seq + 1 - seq, 0)]:
            try:
                if not self._add(message, allowances):
                    self._must_wait = True
                    break
            except RequestError as error:
                if self.is_replay and error.wire_text == responses.FULL_CHANNEL:
                    self._must_wait = True
                    self._full = str(error.value)
                elif self.is_replay:
                    self._reason = f"message {self._position}: {_with_way_out(error.wire_text, str(error.value))}"
                else:
                    self._reason = f"message {self._position}: {error.wire_text}"
                break
            self._position += 1
            self._added_bytes += len(message)
            count += 1
            if port.shell.monotonic_ns() >= pause_ns:
                break
        return count

    def _skip_removed(self, next_position: int) -> None:
        if not self.is_replay:  # the server itself reports lost dead letters
            self._damage.append((self._position, next_position - 1, "a limit or a purge has removed them"))
        self._position = next_position

    def _skip(self, damage: CorruptionError) -> str:
        """Advance the position past corrupted messages, and return "", or the error that prevents that."""
        try:
            next_position = min(self.port.store.reads.next_block(self.source, self._position), self.last_seq + 1)
        except CorruptionError as error:
            return str(error)
        self._damage.append((self._position, next_position - 1, str(damage)))
        self._position = next_position
        return ""

    def _add(self, encoded: bytes, allowances: CopyAllowances) -> bool:
        """Add one message to the pending log entry, with the same checks as a client's publish. Raises RequestError.

        Return False if the message must wait until its channel can be reached, or its room is known.
        """
        try:
            message = MsgProto.FromString(encoded)
        except DecodeError:  # the original server accepts such a message (B29), and an import keeps it
            raise RequestError("its reply subject is not valid UTF-8", field="reply", value="") from None
        if self.target is not None:
            name, reply = self.target, message.reply
        elif (letter := DeadLetter.decode(message.reply)) is not None:
            name, reply = letter.channel, letter.reply
        else:
            raise RequestError("not a dead letter", field="reply", value=message.reply)
        _check_name(self.port, name)
        if (local := self.port.destinations.resolve(name, reply, message.data)) is None:
            return False
        try:
            self.port.republish(local, reply, message.data, allowances)
        except NotLoadedError:
            return False
        if local != name:
            self._outboxes.add(local)
        return True

    def _reply_if_finished(self) -> None:
        """Send the reply once the last chunk has been applied or refused, and has had time to be forwarded."""
        if self._chunks_in_flight or not self._is_ended or self not in self.running:
            return
        shell, outboxes = self.port.shell, sorted(filter(self.port.backlog, self._outboxes))
        is_last = self.next_seq > self.last_seq and not shell.is_stopping
        if outboxes and is_last and shell.monotonic_ns() < self._deadline_ns + FORWARDING_WAIT_NS:
            shell.call_later(POLL_INTERVAL_S, self._reply_if_finished)
            return
        self.running.remove(self)
        if self.removal is not None and (self._reason or self.next_seq > self.last_seq):
            self.port.admin.end_removal(self.removal)
        reply = Republished(
            count=self._count,
            next=self.next_seq,
            last=self.last_seq,
            damage=self._damage,
            stopped=self._reason,
            stopped_code=protocol_code(self._reason).value if self._reason else "",
            uncertain=self._uncertain,
            outboxes=outboxes,
            full=self._full,
        )
        self.done(Committed(reply) if self._has_committed else reply)


def _check_name(port: BrokerPort, name: str) -> None:
    if not (names.is_channel(name) or name in port.state.channels):
        raise InvalidValueError("channel", name, CHANNEL_ALLOWED)
