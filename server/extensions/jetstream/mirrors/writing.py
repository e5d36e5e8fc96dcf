"""Writes a channel's messages to its mirror stream, and waits for JetStream's acks.

A mirror has one write in flight: a single message, or an atomic batch. Its first frame states the stream's expected
last sequence, so JetStream stores all of it at the right sequences, or nothing. With two batches in flight, another
publisher could take the sequences of the first, and JetStream would accept the second.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from server.broker.loading import until_loaded
from server.config.models.channel_limits import EffectiveLimits
from server.extensions.jetstream.client.api import NOT_CONNECTED, RECORD_OVERHEAD_BYTES, JetStreamError
from server.extensions.jetstream.client.stream_limits import growth_of
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying.frames import (
    BATCH_MAX_BYTES,
    Framer,
    Record,
    acked_sequences,
    message_max_bytes,
)
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.copying.stages import BridgeState
from server.extensions.jetstream.mirrors.ledger import REMOVED, Ledger
from server.nats.link import new_inbox
from server.nats.reader import Received
from store.files.room import SHORTAGE

logger = logging.getLogger(__name__)

READ_MAX_BYTES: Final = 64 * 1024

ACK_TIMEOUT_S: Final = 5.0
"""Time without an ack from JetStream after which the mirror checks the stream again, in seconds."""

HEADERS_MIN_BYTES: Final = 50
"""The minimum number of bytes that the mirror's headers add to a message."""

BATCH_MAX: Final = 1000
"""JetStream's default limit for the number of messages in an atomic batch."""

BATCH_TOO_LARGE: Final = 10199

WRONG_LAST_SEQUENCE: Final = (10071, 10164)
"""JetStream's error codes for a frame whose expected last sequence is not the stream's."""

_OUT_OF_STORAGE: Final = (10002, 10023)
"""JetStream's error codes for a write beyond the storage limit of the account or the server."""


@dataclass(slots=True)
class BatchSize:
    """The most messages in a mirror's next batch.

    JetStream refuses a whole batch of which a part would fit, for example into a stream with `discard: new`.
    """

    count: int = BATCH_MAX
    limit: int = BATCH_MAX
    """The size that the NATS server's own limit is not known to forbid. `count` never exceeds it."""

    def note_refusal(self, count: int, code: int) -> None:
        """Halve the size if JetStream has refused a write of `count` messages, and a smaller one may succeed."""
        if count > 1 and code and code not in WRONG_LAST_SEQUENCE:
            self.count = count // 2
            if code == BATCH_TOO_LARGE:
                self.limit = self.count

    def note_caught_up(self) -> None:
        self.count = self.limit


@dataclass(slots=True)
class Window:
    """Tracks JetStream's ack for the write in flight, by stream sequence."""

    acked: int
    sent: int
    error: JetStreamError | None = None
    """Why the write has failed. The mirror must then reread the stream's state before it sends more."""

    @property
    def written(self) -> int:
        """The highest stream sequence that this mirror may have written."""
        return self.acked if self.error and self.error.code in WRONG_LAST_SEQUENCE else self.sent

    def on_acks(self, received: Received) -> None:
        try:
            if self.sent in acked_sequences(received):
                self.acked = self.sent
        except JetStreamError as error:
            self.error = self.error or error


class MirrorWriter:
    """The writing side of one mirror. It sets `wakeup` at each reply. The asynchronous methods raise JetStreamError."""

    def __init__(self, shared: Shared, ledger: Ledger, wakeup: asyncio.Event) -> None:
        position = ledger.binding.confirmed_to(ledger.channel.extension_state)
        self.window = Window(position, position)
        self.batch_size = BatchSize()
        self._port = shared.port
        self._link = shared.jetstream.link
        self._ledger = ledger
        self._channel = ledger.channel
        self._wakeup = wakeup
        self._framer: Framer | None = None
        self._has_batches = False
        """Whether the stream reported `allow_atomic` at the last check. An older NATS server ignores batch headers."""
        self._backlog_bytes = 0
        """The disk space that the stream still needs for the messages that it lacked at the last check."""
        self._sid = 0

    def continue_after(self, stream_seq: int) -> None:
        self.window = Window(stream_seq, stream_seq)

    def measure_backlog(self, info: Info, limits: EffectiveLimits) -> None:
        channel = self._channel
        lag = min(self._ledger.binding.in_stream(channel.last_seq) - self.window.acked, channel.count)
        record_bytes = channel.total_bytes // max(channel.count, 1) + RECORD_OVERHEAD_BYTES + HEADERS_MIN_BYTES
        kept_bytes = limits.max_bytes and max(limits.max_bytes, channel.count * record_bytes)
        self._backlog_bytes = growth_of(info, kept_bytes, lag, record_bytes)

    def attach(self, info: Info) -> None:
        """Prepare to send frames, and to receive their acks on a new inbox, so that late ones are dropped."""
        config, subject, inbox = info["config"], self._ledger.destination.subject, new_inbox()
        max_bytes = message_max_bytes(self._link.connection.max_payload, config, subject)
        self._framer = Framer(subject, inbox, self._ledger.stream.encode(), self._ledger.binding.offset, max_bytes)
        self._has_batches = bool(config.get("allow_atomic"))
        self._sid = self._link.listen_to_reads(inbox, self._on_acks)

    def detach(self) -> None:
        if self._sid:
            self._link.unsubscribe(self._sid)
        self._sid = 0

    def _on_acks(self, received: Received) -> None:
        self.window.on_acks(received)
        self._wakeup.set()

    async def wait_for_ack(self, is_checked: Callable[[], bool]) -> None:
        """Wait until the write in flight is confirmed, unless the last check becomes invalid."""
        window = self.window
        with suppress(TimeoutError):  # after a stall of this process, the ack and the timeout come together
            async with asyncio.timeout(ACK_TIMEOUT_S):
                while window.acked < window.sent and window.error is None and is_checked():
                    self._wakeup.clear()
                    await self._wakeup.wait()
        if window.error is not None:
            self.batch_size.note_refusal(window.sent - window.acked, window.error.code)
            if window.error.code in _OUT_OF_STORAGE:
                advice = "a stream needs more room than its channel: raise JetStream's storage, or lower max_bytes"
                raise JetStreamError(f"{window.error} ({advice})", window.error.code)
            raise window.error
        if window.acked < window.sent and is_checked():
            raise JetStreamError(f"JetStream did not acknowledge messages within {ACK_TIMEOUT_S:.0f} s")

    async def send(self, state: BridgeState) -> None:
        """Send the next write. `state` has the mirror's recent failures."""
        assert self._framer is not None
        self._require_disk_space(state.error)
        may_batch = self._has_batches and not state.failures  # a batch hides an error's cause
        outgoing = await until_loaded(self._port.shell, partial(self._next_frames, self._framer, may_batch))
        size = sum(map(len, outgoing))  # a frame is larger than the record that JetStream stores for it
        if not self._link.write(outgoing):
            raise JetStreamError(NOT_CONNECTED)
        if self._backlog_bytes > 0:
            self._port.disk.count_stream_write(size)
        self._backlog_bytes -= size
        self.window.sent += len(outgoing)

    def _require_disk_space(self, earlier_error: str) -> None:
        """Raise JetStreamError if the rest of the backlog would take the disk space that publishes need (O618)."""
        task, size = "the backlog", self._backlog_bytes
        if size <= READ_MAX_BYTES:
            return
        limits = self._port.configured_limits(self._channel.name)
        if limits.remove_acked or limits.max_age_ns:  # space is freed while the mirror advances
            task, size = "the next step of the mirror", READ_MAX_BYTES
        if text := self._port.disk.stream_shortage(task, size, self._backlog_bytes):
            # New numbers would be logged as a new error at each attempt.
            advice = "enlarge the volume, or lower the channel's limits"
            raise JetStreamError(earlier_error if earlier_error.startswith(SHORTAGE) else f"{text}: {advice}")

    async def _next_frames(self, framer: Framer, may_batch: bool) -> list[bytes]:
        """Return the frames of the next write. The reads are small, so that the event loop is not blocked."""
        ledger, channel, binding = self._ledger, self._channel, self._ledger.binding
        ledger.require_channel()
        seq, end = binding.in_channel(self.window.sent + 1), channel.deliverable_seq
        count = min(end - seq + 1, self.batch_size.count if may_batch else 1)
        start = max(seq, binding.start, self._port.first_unexpired(channel))
        first, messages = self._port.store.reads.read_messages(channel, start, count, READ_MAX_BYTES)
        if first > seq:
            last = min(first - 1, end)
            await ledger.record_losses([(binding.in_stream(seq), binding.in_stream(last))], REMOVED)
            return framer.frames(seq, framer.placeholders(seq, min(last, seq + count - 1), binding.start))

        records: list[Record] = framer.records(seq, messages)
        read, size = len(messages), sum(map(len, messages))
        while read == len(records) < count and size < BATCH_MAX_BYTES:
            await asyncio.sleep(0)
            ledger.require_channel()
            first, more = self._port.store.reads.read_messages(channel, seq + read, count - read, READ_MAX_BYTES)
            if first != seq + read or not more:
                break
            records += framer.records(first, more)
            read, size = read + len(more), size + sum(map(len, more))
        if records:
            return framer.frames(seq, records)

        if (alone := framer.alone(seq, messages[0])) is not None:
            if not alone[1]:
                logger.warning(
                    'Message %d of channel "%s" is too large for stream "%s" with all headers: omitting some of them',
                    seq, channel.name, ledger.stream,
                )  # fmt: skip
            return [alone[0]]
        reason = f"the size with headers exceeds {framer.max_bytes} bytes. Raise max_payload or the stream's limits"
        await ledger.record_losses([(binding.in_stream(seq), binding.in_stream(seq))], reason)
        return framer.frames(seq, framer.placeholders(seq, seq, binding.start))
