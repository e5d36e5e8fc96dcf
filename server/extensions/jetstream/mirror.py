"""Mirrors one channel to one JetStream stream: first the backlog, then live messages.

The stream's last sequence is the mirror's position, and the channel's `Binding` translates it to a channel sequence.
Interruptions, leader changes and even two leaders writing briefly at once are harmless: only committed messages are
written, and JetStream accepts each only at its own sequence.

A mirror alternates between two phases. It *checks* the stream to find its position, and then *follows* the channel
until an error, a reconnect or a request makes it check again. A loss is committed before the stream moves past it.
"""

import asyncio
import logging
import math
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from server.broker.loading import until_loaded, wait_for_load
from server.config.channel_limits import EffectiveLimits
from server.errors import ServerError
from server.extensions.jetstream import streams
from server.extensions.jetstream.after_source import foreign_message_error, past_copies, reopened
from server.extensions.jetstream.api import NOT_CONNECTED, RETRY_DELAYS_S, JetStreamError
from server.extensions.jetstream.binding import BINDING_KEY, Binding, binding_of
from server.extensions.jetstream.frames import Framer
from server.extensions.jetstream.mirror_log import log_deletion, log_position
from server.extensions.jetstream.resume import ChannelView, StreamView, displaced, resume
from server.extensions.jetstream.shared import Shared
from server.extensions.jetstream.status import NOT_CHECKED, SHOWN_RANGES_MAX, CopyStatus
from server.extensions.jetstream.stream_view import hole_count, holes_of, stored_message, view_of
from server.extensions.jetstream.streams import Destination, Info
from server.extensions.jetstream.window import IN_FLIGHT_MAX, Window
from server.nats.lines import hpub_head
from server.nats.link import new_inbox
from server.nats.reader import Received
from store.entries.message import timestamp_ns
from store.entries.operations import SetExtensionState
from store.errors import CorruptionError, NotLoadedError
from store.machine.state import Channel, Refusal

logger = logging.getLogger(__name__)

READ_MAX_BYTES: Final = 64 * 1024
"""Maximum size of the messages that a mirror reads and sends in one loop iteration, in bytes."""

ACK_TIMEOUT_S: Final = 5.0
"""Time without an ack from JetStream after which the mirror checks the stream again, in seconds."""

REFRESH_TIMEOUT_S: Final = 8.0
"""Maximum time that `Mirror.refresh` waits for its check, in seconds."""

CATCH_UP_TIMEOUT_S: Final = 10.0
"""Maximum time that `Mirror.wait_for_sequence` waits for the stream to catch up, in seconds."""

POLL_INTERVAL_S: Final = 0.02
"""Interval at which the progress of the mirror or the store is polled, in seconds."""

MESSAGES_PER_SLOT_MAX: Final = 65536
"""Number of messages after which a mirror gives up its slot, so that one long backlog does not block the others."""

RECORD_OVERHEAD_BYTES: Final = 34
"""What JetStream counts for a stored message in addition to its subject, headers and payload, in bytes."""

_REMOVED: Final = "the channel no longer has them, because of its limits, a deletion or corruption"


class Mirror:
    """Copies one channel to its JetStream stream while its `run` task is active."""

    def __init__(self, shared: Shared, channel: Channel, destination: Destination, *, is_new: bool) -> None:
        """Prepare a mirror. `is_new` states that the channel was created empty during this leadership."""
        self.name = channel.name
        self.has_ended = asyncio.Event()
        self._shared, self._port, self._jetstream = shared, shared.port, shared.jetstream
        self._channel, self._destination = channel, destination
        binding = binding_of(channel) or Binding(origin=1 if is_new else channel.first_seq, is_new=is_new)
        self._binding = reopened(binding, channel)
        """The committed binding. Below feature level 4 it exists only in memory, and its offset is 0."""
        self._window = Window(0, 0)
        self._written = 0 if is_new else channel.last_seq
        """See `ChannelView.written`. It does not include the current window."""
        self._sole_writer_ns = 0
        self._limits: EffectiveLimits | None = None
        """The channel's limits at the last check."""
        self._room = math.inf
        """The number of bytes that may be written before the stream's size must be checked."""
        self._incoming_bytes = 0
        """The size of the frames that did not fit into `_room`."""
        self._holes = 0
        """The stream's `hole_count` at the last check."""
        self._sid = 0
        self._checked_on = 0
        """The number of the connection on which the last check succeeded, or 0 if it has failed."""
        self._is_check_due = False
        self._waiters: list[asyncio.Future[None]] = []
        """The callers of `refresh` whose check has not begun."""
        self._wakeup = asyncio.Event()
        self._error_text = ""
        self._failures = 0

    @property
    def channel(self) -> Channel | None:
        """The mirrored channel, or None if it has been deleted or has moved to another cluster group."""
        return self._channel if self._shared.serves(self._channel) else None

    @property
    def stream(self) -> str:
        """The stream's name. Before the first check, this is only the preferred name."""
        return next(iter(self._destination.candidates(self._binding.stream)), "")

    @property
    def offset(self) -> int:
        """A message's sequence in the stream minus its sequence in the channel."""
        return self._binding.offset

    @property
    def start(self) -> int:
        """The first channel sequence to which `offset` applies."""
        return self._binding.start

    @property
    def _is_checked(self) -> bool:
        return self._checked_on == self._shared.connection_number

    @property
    def _trouble(self) -> str:
        if not self._jetstream.link.connection.is_connected:
            return NOT_CONNECTED
        return self._error_text or ("" if self._is_checked else NOT_CHECKED)

    def copy_status(self) -> CopyStatus:
        channel, acked, losses = self._channel, self._window.acked, self._binding.losses
        lag = max(channel.last_seq + self.offset - acked, 0)
        lag = lag if self._is_checked else min(lag, channel.count)
        status = CopyStatus(
            self.name, self.stream, "to", acked, lag, self._trouble, self.offset, losses.count, losses.ranges
        )
        return status.with_unmirrored(self._binding.unmirrored)

    def idle_state(self) -> tuple[int, int] | None:
        """Return the stream's expected last sequence and `hole_count`, or None if the mirror is busy or failing."""
        is_idle = self._window.acked == self._channel.deliverable_seq + self.offset
        return (self._window.acked, self._holes) if is_idle and not (self._trouble or self._is_check_due) else None

    def is_outdated(self) -> bool:
        """Return whether the channel is gone, its limits have changed, or its binding can be committed at last."""
        if self.channel is None:
            return True
        if not self._is_checked:
            return False
        if self._limits != self._port.limits_of(self.name):
            return True
        return BINDING_KEY not in self._channel.extension_state and not self._port.claim_level(SetExtensionState.level)

    def wake(self) -> None:
        """Wake the mirror's task, because the channel has new messages."""
        self._wakeup.set()

    def check_soon(self) -> None:
        """Make the mirror check its stream as soon as the messages in flight are confirmed, without any backoff."""
        self._is_check_due = True
        self._wakeup.set()

    async def refresh(self) -> None:
        """Check the stream, and return once `copy_status` reflects the result."""
        if self.has_ended.is_set() or not self._jetstream.link.connection.is_connected:
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        self.check_soon()
        if not (await asyncio.wait([waiter], timeout=REFRESH_TIMEOUT_S))[0]:
            self._checked_on = 0  # until the check, which is still due or running, has finished

    async def wait_for_sequence(self, seq: int) -> None:
        """Wait until the stream has the channel's messages up to `seq`. Raises JetStreamError on a timeout."""
        try:
            async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                await self.refresh()
                while not self._has_reached(seq):  # noqa: ASYNC110  rarely used, and `_wakeup` belongs to `run`
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError as error:
            raise JetStreamError(
                f"the stream is not known to have message {seq} of the channel: {self._trouble or 'try again later'}"
            ) from error

    def _has_reached(self, seq: int) -> bool:
        return self._trouble != NOT_CONNECTED and self._is_checked and self._window.acked >= seq + self.offset

    async def run(self) -> None:
        """Mirror the channel until it is gone or the task is cancelled, retrying with backoff after errors."""
        try:
            while self.channel is not None:
                if self._failures or not self._jetstream.link.connection.is_connected:
                    with suppress(JetStreamError):  # the check reports it
                        await self._commit(self._binding)  # what limits remove from now on is a loss, under any leader
                try:
                    await self._follow(await self._check_for_waiters())
                except (ServerError, CorruptionError) as error:
                    self._report(error)
                    await self._back_off()
            if self._trouble and self._sole_writer_ns and not self._binding.blocked_at and self._port.serves(self.name):
                self._shared.unverified_ends[self.stream] = self._window.acked
        finally:
            self._checked_on = 0
            self._listen_for_acks("")
        if self._port.serves(self.name):
            window = self._window
            first = max(window.acked - self.offset + 1, self.start)
            is_certain = self._sole_writer_ns > 0 and window.sent == window.acked
            log_deletion(self._channel, self.stream, first, is_certain=is_certain)
        self.has_ended.set()
        _release(self._waiters)

    async def run_until(self, seq: int) -> None:
        """Mirror the messages up to `seq`, instead of `run`. Raises ServerError if a retry does not help."""
        failed_at = -1
        try:
            while True:
                framer = await self._check_for_waiters()
                if self._has_reached(seq):
                    return
                try:
                    await self._catch_up(framer)
                except JetStreamError:
                    if failed_at == self._window.acked:
                        raise
                    failed_at = self._window.acked
                await asyncio.sleep(POLL_INTERVAL_S)
        finally:
            self._listen_for_acks("")

    def _report(self, error: Exception) -> None:
        if self._error_text != str(error) and self.channel is not None:
            logger.error('Cannot mirror channel "%s" to stream "%s": %s', self.name, self.stream, error)
        self._error_text = str(error)

    def _clear_error(self) -> None:
        """Reset the error state once everything sent has been acknowledged, and log the recovery."""
        if self._error_text:
            logger.info('Resumed mirroring channel "%s" to stream "%s"', self.name, self.stream)
        self._error_text, self._failures = "", 0

    async def _back_off(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY_DELAYS_S[min(self._failures, len(RETRY_DELAYS_S) - 1)]):
                while not self._is_check_due:
                    self._wakeup.clear()
                    await self._wakeup.wait()
        self._failures += 1

    # ---- the binding

    def _require_channel(self) -> None:
        if self.channel is None:
            raise JetStreamError("the channel was deleted or has moved")

    async def _commit(self, binding: Binding) -> None:
        """Make `binding` the channel's. Raises JetStreamError if the mirror must not write under it."""
        self._require_channel()
        if binding != binding_of(self._channel):
            if not (waiting := self._port.claim_level(SetExtensionState.level)):
                operation = SetExtensionState(self._channel.channel_id, BINDING_KEY, binding.encode())
                if isinstance(result := await self._port.commit(operation), Refusal):
                    raise JetStreamError(f"cannot record the mirror's state: {result.text}")
                if binding.offset != self.offset:
                    await self._wait_until_stored()
                self._require_channel()
            elif binding.offset != self.offset:
                raise JetStreamError(
                    f"the stream ends with messages that are not this channel's, as when a channel is recreated. "
                    f"Mirroring will continue after them, but {waiting}"
                )
        self._binding = binding

    async def _wait_until_stored(self) -> None:
        """Wait until the store has the feature level on disk, so that a release that ignores offsets refuses it."""
        store = self._port.store
        index, _ = store.last_applied()
        store.write_soon()
        while store.durable_index() < index:  # noqa: ASYNC110  an offset rarely changes
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _record_losses(self, ranges: Iterable[tuple[int, int]], reason: str) -> None:
        """Commit and log that the stream lacks the messages in `ranges`, which are first and last stream sequences."""
        binding, unknown = self._binding, []
        for first, last in ranges:
            if (after := binding.with_loss(first, last)) != binding:
                binding = after
                unknown.append((first, last))
        await self._commit(binding)
        for first, last in unknown:
            logger.warning(
                'Stream "%s" is missing messages %d to %d of channel "%s"%s: %s',
                self.stream, first, last, self.name,
                f" (stream sequences; the offset is {self.offset})" if self.offset else "", reason,
            )  # fmt: skip

    # ---- checking the stream

    async def _check_for_waiters(self) -> Framer:
        async with self._shared.checking:  # at startup, all mirrors would query JetStream at once
            waiters, self._waiters, self._is_check_due = self._waiters, [], False
            number, checked_on = self._shared.connection_number, 0
            try:
                framer = await self._check()
                checked_on = number
            finally:
                self._checked_on = checked_on
                _release(waiters)  # they run after the caller has set or cleared the error
        return framer

    async def _check(self) -> Framer:
        """Find the position at which to resume, and prepare the stream. Raises JetStreamError."""
        self._require_channel()
        port, jetstream, destination = self._port, self._jetstream, self._destination
        limits = port.limits_of(self.name)
        info = await streams.find_or_create(jetstream, destination, self._binding.stream, limits, self._shared.creating)
        if self._binding.stream not in ("", info["config"]["name"]):
            before, self._window = Binding(origin=self._channel.first_seq), Window(0, 0)
        else:
            before = self._binding
        await self._find_position(
            await past_copies(jetstream, info, self._channel, before),
            view_of(jetstream, info, port.shell.wall_ns(), lambda seq: len(self._message(seq - self.offset))),
        )
        if hole_count(info) not in (0, self._holes):
            await self._record_holes(info)
        self._holes = hole_count(info)
        info = await self._apply_limits(info, limits)
        config = info["config"]
        if not (info["state"]["messages"] or config.get("deny_purge")):
            await self._skip_removed()
        sizes = [jetstream.link.connection.max_payload, config.get("max_msg_size", -1)]
        sizes.append(config["max_bytes"] - RECORD_OVERHEAD_BYTES - len(destination.subject.encode()))
        self._listen_for_acks(inbox := new_inbox())
        head = hpub_head(destination.subject, inbox)
        return Framer(head, self.stream.encode(), self.offset, min(size for size in sizes if size > 0))

    async def _find_position(self, before: Binding, stream: StreamView) -> None:
        """Commit the binding that fits `stream`, and start a window at its end. Raises JetStreamError."""
        window, last = self._window, stream.last_seq
        written = max(self._written, window.written(last) - before.offset)
        channel = ChannelView(self._channel.last_seq, self._timestamp_of, written, self._sole_writer_ns)
        binding = await until_loaded(self._port.shell, partial(resume, before, stream, channel))
        if before.is_new and 0 < last < (lost_to := self._shared.unverified_ends.get(stream.name, 0)):
            # The stream has lost the deleted channel's last messages. Keeping their sequences reports them.
            binding = binding if binding.blocked_at else replace(binding, offset=lost_to)
        is_shifted = binding.offset != before.offset
        # The last sequence that holds one of the channel's messages at the earlier offset.
        end = (binding.blocked_at or binding.start) - 1 + before.offset if is_shifted or binding.blocked_at else last
        rejected_below = max(window.confirmed, default=0) if window.is_rejected else 0
        find_displaced = partial(displaced, before, stream, channel, list(window.suspects(end)), rejected_below)
        for seq in await until_loaded(self._port.shell, find_displaced):
            binding = binding.with_loss(seq, seq)
            logger.warning(
                'Stream "%s" is missing message %d of channel "%s": another publisher took its sequence, %d',
                stream.name, seq - before.offset, self.name, seq,
            )  # fmt: skip
        await self._commit(binding)
        self._shared.unverified_ends.pop(stream.name, None)
        position = end if binding.blocked_at else last
        self._listen_for_acks("")
        self._window, self._written = Window(position, position), max(written, position - binding.offset)
        if binding.blocked_at:
            raise JetStreamError(foreign_message_error(self._channel, stream.name, last))
        self._sole_writer_ns = self._sole_writer_ns or max(self._port.shell.wall_ns(), self._channel.last_timestamp_ns)
        log_position(self._channel, stream, before, binding, window.acked)

    async def _record_holes(self, info: Info) -> None:
        known = self._binding.losses.ranges
        first = max(self.start + self.offset, known[0][0] if len(known) == SHOWN_RANGES_MAX else 0)
        reason = "they were deleted, or JetStream lost them in a crash. To mirror the channel again, delete the stream"
        await self._record_losses(await holes_of(self._jetstream, info, first), reason)

    def _message(self, seq: int) -> bytes:
        """Return a stored message, or b"" if the channel does not have it."""
        self._require_channel()
        return stored_message(self._port.store, self._channel, seq)

    def _timestamp_of(self, seq: int) -> int:
        return timestamp_ns(self._message(seq))

    async def _apply_limits(self, info: Info, limits: EffectiveLimits) -> Info:
        try:
            info = await streams.apply_limits(self._jetstream, info, limits, self._incoming_bytes)
        except JetStreamError as error:
            if streams.room_of(info, limits) < self._incoming_bytes:
                raise
            if limits != self._limits:
                logger.warning('Stream "%s" of channel "%s": %s', self.stream, self.name, error)
        self._limits, self._room, self._incoming_bytes = limits, streams.room_of(info, limits), 0
        return info

    async def _skip_removed(self) -> None:
        """Advance an empty stream to the channel's first message, which saves writing placeholders."""
        position, origin = self._window.acked, self._binding.origin
        last = max(self._channel.first_seq, self.start) + self.offset - 1
        if last > position:
            if last >= origin:
                await self._record_losses([(max(position + 1, origin), last)], _REMOVED)
            await self._jetstream.request(f"STREAM.PURGE.{self.stream}", seq=last + 1)
            self._window, self._written = Window(last, last), max(self._written, last - self.offset)

    def _listen_for_acks(self, inbox: str) -> None:
        """Receive the current window's acks on `inbox`, if it is not "". Late acks of earlier windows are dropped."""
        link = self._jetstream.link
        if self._sid:
            link.unsubscribe(self._sid)
        self._sid = link.listen_to_reads(inbox, self._on_acks) if inbox else 0

    def _on_acks(self, received: Received) -> None:
        self._window.on_acks(received)
        self._wakeup.set()

    # ---- following the channel

    async def _follow(self, framer: Framer) -> None:
        """Send the channel's messages as they arrive, until a check is due."""
        while self.channel is not None:
            self._wakeup.clear()
            is_idle = self._window.sent >= self._channel.deliverable_seq + self.offset
            if is_idle:
                self._clear_error()
            if not self._is_checked or self._incoming_bytes or (is_idle and self._is_check_due):
                return
            if is_idle:
                await self._wakeup.wait()
            else:
                async with self._shared.sending:
                    await self._catch_up(framer)
                if self._is_check_due:
                    return

    async def _catch_up(self, framer: Framer) -> None:
        """Send the channel's unmirrored messages, at most MESSAGES_PER_SLOT_MAX, and wait for JetStream's acks.

        One chunk is sent even if a check is due, so that frequent checks cannot stall the mirror.
        """
        window, began = self._window, self._window.sent
        until = min(self._channel.deliverable_seq + self.offset, began + MESSAGES_PER_SLOT_MAX)
        while self._is_checked and (window.sent < until or window.acked < window.sent or window.error):
            if window.error is not None:
                raise window.error
            self._wakeup.clear()
            if window.sent >= until or window.is_full:
                await self._wait_for_ack()
            elif (self._is_check_due and window.sent > began) or self._incoming_bytes or self.channel is None:
                until = window.sent
            elif self._limits != self._port.limits_of(self.name):  # the stream's old limits could drop messages
                until, self._is_check_due = window.sent, True
            else:
                await self._send(framer)
                await asyncio.sleep(0)
        if began < window.sent == window.acked:
            self._clear_error()

    async def _wait_for_ack(self) -> None:
        acked = self._window.acked
        try:
            async with asyncio.timeout(ACK_TIMEOUT_S):
                while self._window.acked == acked and self._window.error is None and self._is_checked:
                    self._wakeup.clear()
                    await self._wakeup.wait()
        except TimeoutError as error:
            if self._window.acked == acked:  # after a stall of this process, the acks and the timeout come together
                raise JetStreamError(f"JetStream did not acknowledge messages within {ACK_TIMEOUT_S:.0f} s") from error

    async def _send(self, framer: Framer) -> None:
        """Send the next chunk of frames, unless the stream's size must be checked first."""
        try:
            outgoing = await self._next_frames(framer)
        except NotLoadedError as missing:
            await wait_for_load(self._port.shell, missing.load)
            return
        size = sum(map(len, outgoing))  # a frame is larger than the record that JetStream stores for it
        if size > self._room:
            self._incoming_bytes = size
            return
        if not self._jetstream.link.write(outgoing):
            raise JetStreamError(NOT_CONNECTED)
        self._room -= size
        self._window.add(len(outgoing), size)

    async def _next_frames(self, framer: Framer) -> list[bytes]:
        """Return the next frames, limited to READ_MAX_BYTES so that the event loop is not blocked."""
        channel, offset = self._channel, self.offset
        seq, end = self._window.sent + 1 - offset, channel.deliverable_seq
        first, messages = self._port.store.read_messages(
            channel, max(seq, self.start), min(end - seq + 1, IN_FLIGHT_MAX), READ_MAX_BYTES
        )
        if first > seq:
            last = min(first - 1, end)
            await self._record_losses([(seq + offset, last + offset)], _REMOVED)
            return framer.placeholders(seq, min(last, seq + IN_FLIGHT_MAX - 1), self.start)
        if outgoing := framer.frames(seq, messages):
            return outgoing
        if (frame := framer.shortened(seq, messages[0])) is not None:
            logger.warning(
                'Message %d of channel "%s" is too large for stream "%s" with all headers: omitting some of them',
                seq, self.name, self.stream,
            )  # fmt: skip
            return [frame]
        reason = f"the size with headers exceeds {framer.max_bytes} bytes. Raise max_payload or the stream's limits"
        await self._record_losses([(seq + offset, seq + offset)], reason)
        return framer.placeholders(seq, seq, self.start)


def _release(waiters: list[asyncio.Future[None]]) -> None:
    while waiters:
        waiters.pop().set_result(None)
