"""Mirrors one channel to one JetStream stream: first the backlog, then live messages.

The stream's last sequence is the mirror's position, and the channel's `Binding` translates it to a channel sequence.
Interruptions, leader changes and even two leaders writing briefly at once are harmless: only committed messages are
written, and JetStream accepts each only at its own sequence.

A message that cannot be mirrored is recorded as lost before it is skipped.

A *check* reads the stream's state to find where to resume, for example after an error (see `stages.MIRROR`). The
*checkpoint* replicates the last confirmed sequence, for a new leader that cannot reach JetStream.
"""

import asyncio
import logging
import shlex
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from server.broker.loading import until_loaded
from server.config.channel_limits import EffectiveLimits
from server.config.nats_jetstream import Identity, mirrors_to_embedded
from server.extensions.jetstream.client import stream_creation, stream_limits, streams
from server.extensions.jetstream.client.api import (
    CLUSTER_UNAVAILABLE,
    NOT_CONNECTED,
    POLL_INTERVAL_S,
    RECORD_OVERHEAD_BYTES,
    JetStreamError,
    stream_info,
)
from server.extensions.jetstream.client.stream_creation import Destination
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying import stages
from server.extensions.jetstream.copying.frames import (
    BATCH_MAX_BYTES,
    BATCH_MIN,
    BatchSize,
    Framer,
    Record,
    Window,
    message_max_bytes,
)
from server.extensions.jetstream.copying.guarantees import FINISHED_KEY, explained
from server.extensions.jetstream.copying.lost_end import checked
from server.extensions.jetstream.copying.resume import (
    CLOCK_SLACK_NS,
    ChannelView,
    StreamView,
    resume,
)
from server.extensions.jetstream.copying.runner import Runner, Shared
from server.extensions.jetstream.copying.stages import BridgeEvent, BridgeStage
from server.extensions.jetstream.copying.stream_view import hole_count, holes_of, stored_message, view_of
from server.extensions.jetstream.mirrors.after_source import past_copies, reopened
from server.extensions.jetstream.records.binding import CHECKPOINT_KEY, Binding, binding_of, phase_of, remains_of
from server.extensions.jetstream.records.mirror_pb2 import Checkpoint, Remains
from server.extensions.jetstream.records.status import BINDING_KEY, NOT_CHECKED, SHOWN_RANGES_MAX
from server.nats.link import new_inbox
from server.nats.reader import Received
from server.protocol.bridge_status import BridgeStatus
from store.entries.message import timestamp_ns
from store.entries.operations import SetExtensionState
from store.files.room import SHORTAGE
from store.machine.state import Channel

logger = logging.getLogger(__name__)

READ_MAX_BYTES: Final = 64 * 1024

ACK_TIMEOUT_S: Final = 5.0
"""Time without an ack from JetStream after which the mirror checks the stream again, in seconds."""

CATCH_UP_TIMEOUT_S: Final = 10.0

HEADERS_MIN_BYTES: Final = 50
"""The minimum number of bytes that the mirror's headers add to a message."""

FLOORS_MAX: Final = 32

_OUT_OF_STORAGE: Final = (10002, 10023)
"""JetStream's error codes for a write beyond the storage limit of the account or the server."""

_REMOVED: Final = "the channel no longer has them, because of its limits, a deletion or corruption"


class Mirror(Runner):
    """Copies one channel to its JetStream stream while its `run` task is active."""

    TABLE, VERB, UNCHECKED = stages.MIRROR, "mirror", NOT_CHECKED

    def __init__(self, shared: Shared, channel: Channel, destination: Destination, initial: Binding) -> None:
        """Prepare a mirror. It uses the binding `initial` if the channel has no committed one yet."""
        super().__init__(shared, channel.name, shared.checking)
        self.channel = channel
        self._destination = destination
        self._binding = reopened(binding_of(channel) or initial, channel)
        """The committed binding. Below feature level 4 it exists only in memory, and its offset is 0."""
        saved = Checkpoint.FromString(channel.extension_state.get(CHECKPOINT_KEY, b""))
        self._floors = dict(sorted(saved.floors.items())[:FLOORS_MAX]) | {channel.last_seq: self._port.shell.wall_ns()}
        position = max(saved.confirmed, self.start - 1) + self.offset
        self._window = Window(position, position)
        self._framer: Framer | None = None
        self._written = 0 if initial.is_new else channel.last_seq
        """The highest sequence that any mirror may have written to the stream before the last check."""
        self._sole_writer_ns = 0
        self._limits: EffectiveLimits | None = None
        """The channel's limits at the last check."""
        self._warning = ""
        """The problems with the stream's settings that the last check found. They do not stop copying."""
        self._backlog_bytes = 0
        """The disk space that the stream still needs for the messages that it lacked at the last check."""
        self._holes = 0
        """The number of messages missing between the stream's first and last sequence at the last check."""
        self._config: Info = {}
        """The stream's configuration at the last check, or nothing if that could not update it."""
        self._has_batches = False
        """Whether the stream reported `allow_atomic` at the last check. An older NATS server ignores batch headers."""
        self._batch_size = BatchSize()
        self._sid = 0
        self._is_retired = False

    @property
    def is_served(self) -> bool:
        return not self._is_retired and self._shared.serves(self.channel)

    @property
    def is_bound(self) -> bool:
        return bool(self._sole_writer_ns)

    @property
    def is_blocked(self) -> bool:
        """Whether the stream ends with another publisher's messages, so that the mirror cannot write."""
        return bool(self._binding.blocked_at)

    @property
    def is_drained(self) -> bool:
        """Whether the mirror has written all that it can: every message, or those before another publisher's."""
        return self.is_blocked or self._has_reached(self.channel.last_seq)

    def hurry(self) -> None:
        """Skip any backoff or queue, because the channel's publishers wait for the mirror."""
        self._shared.turns.hurry(self)
        if self.state.error:
            self.check_soon()

    def check_soon(self) -> None:
        super().check_soon()
        self._shared.turns.hurry(self)

    def retire(self) -> None:
        """Make `run` return once the messages in flight are confirmed."""
        self._is_retired = True
        self.check_soon()

    @property
    def stream(self) -> str:
        """The stream's name. Before the first check, this is only the preferred name."""
        return next(iter(self._destination.candidates(self._binding.stream)), "")

    @property
    def offset(self) -> int:
        return self._binding.offset

    @property
    def start(self) -> int:
        return self._binding.start

    @property
    def first_uncopied(self) -> int:
        """The first channel sequence that belongs in the stream, but is not known to be there."""
        return self._binding.first_uncopied(self.channel.extension_state, self.stream, self._window.acked)

    def describe(self) -> str:
        return f'channel "{self.name}" to stream "{self.stream}"'

    def bridge_status(self) -> BridgeStatus:
        channel, acked = self.channel, self._window.acked
        lag = max(channel.last_seq + self.offset - acked, 0)
        lag = lag if self.is_checked else min(lag, channel.count)
        progress = {"last_sequence": acked, "lag": lag, "trouble": self.trouble, "offset": self.offset}
        progress["warning"] = self._warning
        progress["phase"] = phase_of(channel).decode()
        return self._binding.status(channel.extension_state, self.name, self.stream, direction="to", **progress)

    async def look(self) -> None:
        """Save the checkpoint, poll the stream, and schedule a check if it or a setting has changed unexpectedly.

        Nothing else notifies an idle mirror if JetStream restarts behind a leaf node, or on another NATS server.
        """
        self.save_checkpoint()
        acked, is_unbound = self._window.acked, BINDING_KEY not in self.channel.extension_state
        if self.is_served and self.trouble:
            return  # it is retrying anyway
        is_outdated = not self.is_served or self._limits != self._port.limits_of(self.name)
        lacks_replicas = self.name in self._destination.replicas.pending
        if is_outdated or lacks_replicas or is_unbound:
            self.check_soon()
            return

        # A mirror that is writing notices a change of the stream's end by itself, but not one of its settings.
        was_idle = acked == self.channel.deliverable_seq + self.offset
        with suppress(JetStreamError):
            info = await stream_info(self._jetstream, self.stream)
            is_idle = was_idle and acked == self._window.sent
            has_other_end = is_idle and (info["state"]["last_seq"], hole_count(info)) != (acked, self._holes)
            if info["config"] == self._config and not has_other_end:
                return
        self.check_soon()

    def wake(self) -> None:
        self._wakeup.set()

    async def wait_for_sequence(self, seq: int, *, is_patient: bool = True) -> None:
        """Wait until the stream has the channel's messages up to `seq`.

        Raises JetStreamError on a timeout, or at the mirror's first error unless `is_patient`.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                await self.refresh()
                while not self._has_reached(seq) and (is_patient or not self.trouble):  # noqa: ASYNC110  rarely used
                    await asyncio.sleep(POLL_INTERVAL_S)
        if not self._has_reached(seq):
            reason = self.trouble or "try again later"
            raise JetStreamError(f"the stream is not known to have message {seq} of the channel: {reason}")

    def _has_reached(self, seq: int) -> bool:
        return self.trouble != NOT_CONNECTED and self.is_checked and self._window.acked >= seq + self.offset

    async def finish(self, first: int, seq: int) -> None:
        """Mirror the remaining messages `first` to `seq` before a source takes over. Raises ServerError if stuck."""
        failed_at = -1
        self._written = first - 1
        try:
            while True:
                number = self._shared.connection_number
                info = await self._locate(self._port.limits_of(self.name))
                with suppress(JetStreamError):  # a source may lack the permission
                    info = await streams.allow_batches(self._jetstream, info)
                self._attach(info)
                self._checked_on = number
                if self._has_reached(seq):
                    return
                try:
                    while self.is_checked and self._has_unsent:
                        await self._write()
                except JetStreamError:
                    if failed_at == self._window.acked:
                        raise
                    failed_at = self._window.acked
                await asyncio.sleep(POLL_INTERVAL_S)
        finally:
            self.save_checkpoint()
            self.detach()

    async def back_off(self) -> BridgeEvent:
        self.save_checkpoint()
        first, last = max(self._window.sent + 1, self._binding.origin), self.channel.first_seq + self.offset - 1
        if self._sole_writer_ns and first <= last:  # before the first check, an earlier leader may have written them
            with suppress(JetStreamError):  # they are recorded before the mirror writes again
                await self._record_losses([(first, last)], _REMOVED)
        return await super().back_off()

    # ---- the records

    def save_start(self) -> None:
        """Propose the binding and checkpoint, so that later leaders count messages removed unmirrored as lost."""
        self._propose(BINDING_KEY, self._binding.encode())
        self.save_checkpoint()

    def save_checkpoint(self) -> None:
        confirmed = self._window.acked - self.offset
        checkpoint = Checkpoint(confirmed=max(confirmed, 0), floors=self._floors)
        self._propose(CHECKPOINT_KEY, checkpoint.SerializeToString(deterministic=True))

    def _propose(self, key: str, value: bytes) -> None:
        if value != self.channel.extension_state.get(key, b"") and self._port.admin.is_open(self.channel):
            self._port.propose(SetExtensionState(self.channel.channel_id, key, value))

    def remains(self, last: int) -> Remains:
        """Return the record of losses that outlives this channel's deletion. Log unconfirmed messages up to `last`."""
        first, window, binding = self.first_uncopied, self._window, self._binding
        if first <= last:
            logger.warning(
                'Channel "%s" was deleted before stream "%s" confirmed its messages %d to %d: they %s lost', self.name,
                self.stream, first, last, "are" if self._sole_writer_ns and window.sent == window.acked else "may be",
            )  # fmt: skip
        end = window.acked if self.is_in_doubt else 0
        now_ns = self._port.shell.wall_ns()
        return binding.remains(self.channel.extension_state, self.stream, first, last, end=end, time_ns=now_ns)

    def _require_channel(self) -> None:
        if not self.is_served:
            raise JetStreamError("the channel was deleted or has moved")

    async def _commit(self, binding: Binding) -> None:
        """Replicate `binding` and start using it. Raises JetStreamError if that fails or the channel is gone."""
        self._require_channel()
        if binding != binding_of(self.channel):
            await self._shared.record(self.channel.channel_id, BINDING_KEY, binding.encode())
            self._require_channel()
        self._binding = binding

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

    async def check(self) -> BridgeEvent:
        """Find the position at which to resume, and prepare the stream."""
        limits = self._port.limits_of(self.name)
        info = await self._destination.replicas.adjust(self._jetstream, self.name, await self._locate(limits))
        info = await self._configure(info, limits)
        if not (info["state"]["messages"] or info["config"].get("deny_purge")):
            await self._skip_removed()
        channel = self.channel
        lag = min(channel.last_seq + self.offset - self._window.acked, channel.count)
        record_bytes = channel.total_bytes // max(channel.count, 1) + RECORD_OVERHEAD_BYTES + HEADERS_MIN_BYTES
        kept_bytes = limits.max_bytes and max(limits.max_bytes, channel.count * record_bytes)
        self._backlog_bytes = stream_limits.growth_of(info, kept_bytes, lag, record_bytes)
        self._attach(info)
        self.save_checkpoint()
        return BridgeEvent.CHECKED

    async def _locate(self, limits: EffectiveLimits) -> Info:
        """Find or create the stream, find where to resume, and mark it as this cluster's. Raises JetStreamError."""
        self._require_channel()
        jetstream, destination, before = self._jetstream, self._destination, self._binding
        try:
            info = await stream_creation.find_or_create(
                jetstream, destination, before.stream, limits, self._shared.creating
            )
        except JetStreamError as error:
            raise self._explained(error) from error.__cause__
        stream = view_of(self._shared, info, self.channel, self.offset)
        if before.stream not in ("", stream.name):
            origin = min(self._port.first_unexpired(self.channel), self.first_uncopied)
            before = Binding(origin=origin, is_first=before.is_first)
            self._window = Window(0, 0)
        before = await past_copies(jetstream, info, self.channel, before)
        has_owner = streams.CLUSTER_KEY in streams.metadata_of(info["config"])
        if before.copied_to and stream.last_seq and not has_owner:  # a source that left no owner released no limits
            info = await streams.claim(jetstream, info, destination.cluster, releases_limits=True)
        await self._find_position(before, stream, info)
        if hole_count(info) not in (0, self._holes):
            await self._record_holes(info)
        self._holes = hole_count(info)
        return await streams.claim(jetstream, info, destination.cluster, releases_limits=False)

    def _explained(self, error: JetStreamError) -> JetStreamError:
        """Add the likely cause to an error in finding or creating the stream."""
        identity = Identity.of(self._port.options)
        is_embedded_cluster = mirrors_to_embedded(self._port.options) and identity and identity.cluster_name
        lacks_leader = error.code == CLUSTER_UNAVAILABLE or isinstance(error.__cause__, TimeoutError)
        if is_embedded_cluster and lacks_leader and not self._binding.stream:
            return JetStreamError(
                f"{error}. Try again shortly, because it may be electing a leader. A JetStream cluster needs a second"
                " server, and a quorum of its servers: if this persists, start the other nodes, or remove the NATS"
                " cluster settings from a single node",
                error.code,
            )
        return self._destination.replicas.explained(self.name, error)

    async def _check_adoption(self, before: Binding, stream: StreamView, config: Info) -> None:
        """Raise JetStreamError if another cluster seems to have mirrored to a stream with no recorded owner (O728)."""
        stamp = await stream.stamp_of(stream.last_seq)
        if streams.channel_of(config) or (stamp and stamp.sequence is not None):
            oldest_ns = self._timestamp_of(self.channel.first_seq)
            if before.is_first or (stamp and 0 < oldest_ns < stamp.timestamp_ns - CLOCK_SLACK_NS):
                raise stream_creation.foreign_error(
                    config, "the mirror of another installation", self._destination.cluster
                )
            logger.warning(
                'Stream "%s" records no owner: assuming that its messages are from a deleted channel "%s"',
                stream.name, self.name,
            )  # fmt: skip

    async def _find_position(self, before: Binding, stream: StreamView, info: Info) -> None:
        """Commit the binding that fits `stream`, and resume sending at the stream's end. Raises JetStreamError."""
        window = self._window
        last = stream.last_seq
        config = info["config"]
        written = max(self._written, window.written - before.offset)
        times = self._sole_writer_ns, self._floors.items(), self._port.state.restored_ns
        remains = remains_of(self.channel.extension_state)
        channel = ChannelView(self.channel.last_seq, self._timestamp_of, written, *times, remains.copied)
        binding = await until_loaded(self._port.shell, partial(resume, before, stream, channel))
        is_unrelated = last and not before.stream and (binding.offset == last or binding.blocked_at == 1)
        if is_unrelated and streams.CLUSTER_KEY not in streams.metadata_of(config):
            await until_loaded(self._port.shell, partial(self._check_adoption, before, stream, config))
        if before.is_new and last < remains.end and (await checked(self._jetstream, info, remains)).lost > remains.lost:
            # The stream has lost the deleted channel's last messages. Keeping their sequences reports them.
            binding = binding if binding.blocked_at else replace(binding, offset=remains.end)
        is_shifted = binding.offset != before.offset
        # The last sequence that holds one of the channel's messages at the earlier offset.
        end = (binding.blocked_at or binding.start) - 1 + before.offset if is_shifted or binding.blocked_at else last
        if is_shifted:  # the later losses get other sequences, and are recorded again
            binding = replace(binding, losses=binding.losses.before(end + 1))
        await self._commit(binding)
        position = end if binding.blocked_at else last
        self.detach()
        self._window = Window(position, position)
        self._written = max(written, position - binding.offset)
        if binding.blocked_at:
            with suppress(JetStreamError):  # the blockage is the more useful error, and the next check tries again
                await self._shared.keep_limits(self.channel, stream.name)
            raise JetStreamError(foreign_message_error(self.channel, stream.name, max(end + 1, stream.first_seq), last))
        self._sole_writer_ns = self._sole_writer_ns or max(self._port.shell.wall_ns(), self.channel.last_timestamp_ns)
        self._floors.clear()
        _log_position(self.channel, stream, before, binding, window.acked)

    async def _record_holes(self, info: Info) -> None:
        known = self._binding.losses.ranges
        first = max(self.start + self.offset, known[0][0] if len(known) == SHOWN_RANGES_MAX else 0)
        reason = "they were deleted, or JetStream lost them in a crash. To mirror the channel again, delete the stream"
        await self._record_losses(await holes_of(self._jetstream, info, first), reason)

    def _timestamp_of(self, seq: int) -> int:
        self._require_channel()
        return timestamp_ns(stored_message(self._port.store, self.channel, seq))

    async def _configure(self, info: Info, limits: EffectiveLimits) -> Info:
        """Return the stream with the channel's limits and with batches. A failure is a warning, and is retried.

        Raises JetStreamError instead if the stream could evict the jobs of a work queue.
        """
        failure = ""
        try:
            info = await stream_limits.apply_limits(
                self._jetstream, info, limits, stream_limits.limit_changes(info, limits)
            )
        except JetStreamError as error:
            if limits.is_work_queue and stream_limits.raised_limits(info, limits):
                raise
            failure = str(error)
        try:
            if FINISHED_KEY not in self.channel.extension_state:  # after `finish`, nothing would undo the setting
                info = await streams.allow_batches(self._jetstream, info)
        except JetStreamError as error:
            failure = failure or f"messages are mirrored singly, because allow_atomic cannot be set: {error}"
        self._limits = limits
        self._config = {} if failure else info["config"]

        warning = ". ".join(filter(None, (failure, explained(self._shared.differences(self.name, info["config"])))))
        if warning not in ("", self._warning):
            logger.warning('Stream "%s" of channel "%s": %s', self.stream, self.name, warning)
        self._warning = warning
        return info

    async def _skip_removed(self) -> None:
        """Advance an empty stream's sequence to the channel's first message, instead of writing filler messages."""
        position, origin = self._window.acked, self._binding.origin
        last = max(self._port.first_unexpired(self.channel), self.start) + self.offset - 1
        if last > position:
            if last >= origin:
                await self._record_losses([(max(position + 1, origin), last)], _REMOVED)
            await self._jetstream.request(f"STREAM.PURGE.{self.stream}", seq=last + 1)
            self._window = Window(last, last)
            self._written = max(self._written, last - self.offset)

    def _attach(self, info: Info) -> None:
        """Prepare to send frames, and to receive their acks on a new inbox, so that late ones are dropped."""
        link, config, subject, inbox = self._jetstream.link, info["config"], self._destination.subject, new_inbox()
        max_bytes = message_max_bytes(link.connection.max_payload, config, subject)
        self._framer = Framer(subject, inbox, self.stream.encode(), self.offset, max_bytes)
        self._has_batches = bool(config.get("allow_atomic"))
        self._sid = link.listen_to_reads(inbox, self._on_acks)

    def detach(self) -> None:
        if self._sid:
            self._jetstream.link.unsubscribe(self._sid)
        self._sid = 0

    def _on_acks(self, received: Received) -> None:
        self._window.on_acks(received)
        self._wakeup.set()

    # ---- following the channel

    async def copy(self) -> BridgeEvent:
        """Send the channel's messages as they arrive, until a check is due.

        One write is made even if a check is due, so that frequent checks cannot stall the mirror.
        """
        while self.is_served and self.is_checked:
            self._wakeup.clear()
            if self._has_unsent:
                await self._write()
            else:
                self._handle(BridgeEvent.PROGRESS)
                self._batch_size.note_caught_up()
                if not self._is_check_due:
                    await self._wakeup.wait()
            if self._is_check_due:
                break
        return BridgeEvent.CHECK_DUE

    @property
    def _has_unsent(self) -> bool:
        return self._window.sent < self.channel.deliverable_seq + self.offset

    async def _write(self) -> None:
        """Wait for this mirror's turn, and write one batch, or the messages that are too few for one."""
        window = self._window
        async with self._shared.turns.turn(self, is_urgent=self._is_check_due or bool(phase_of(self.channel))):
            end = min(self.channel.deliverable_seq + self.offset, window.sent + BATCH_MIN)
            while window.sent < end and self.is_checked:
                self._require_channel()
                if self._limits not in (None, self._port.limits_of(self.name)):  # the old limits could drop messages
                    self._is_check_due = True
                    return
                await self._send()
                await self._wait_for_ack()

    async def _wait_for_ack(self) -> None:
        window = self._window
        with suppress(TimeoutError):  # after a stall of this process, the ack and the timeout come together
            async with asyncio.timeout(ACK_TIMEOUT_S):
                while window.acked < window.sent and window.error is None and self.is_checked:
                    self._wakeup.clear()
                    await self._wakeup.wait()
        if window.error is not None:
            self._batch_size.note_refusal(window.sent - window.acked, window.error.code)
            if window.error.code in _OUT_OF_STORAGE:
                advice = "a stream needs more room than its channel: raise JetStream's storage, or lower max_bytes"
                raise JetStreamError(f"{window.error} ({advice})", window.error.code)
            raise window.error
        if window.acked < window.sent and self.is_checked:
            raise JetStreamError(f"JetStream did not acknowledge messages within {ACK_TIMEOUT_S:.0f} s")
        if window.acked == window.sent and self.state.stage is BridgeStage.COPYING:
            self._handle(BridgeEvent.PROGRESS)

    async def _send(self) -> None:
        """Send the next write."""
        assert self._framer is not None
        self._require_disk_space()
        outgoing = await until_loaded(self._port.shell, partial(self._next_frames, self._framer))
        size = sum(map(len, outgoing))  # a frame is larger than the record that JetStream stores for it
        if not self._jetstream.link.write(outgoing):
            raise JetStreamError(NOT_CONNECTED)
        if self._backlog_bytes > 0:
            self._port.disk.count_stream_write(size)
        self._backlog_bytes -= size
        self._window.sent += len(outgoing)

    def _require_disk_space(self) -> None:
        """Raise JetStreamError if the rest of the backlog would take the disk space that publishes need (O618)."""
        task, size, earlier = "the backlog", self._backlog_bytes, self.state.error
        if size <= READ_MAX_BYTES:
            return
        limits = self._port.configured_limits(self.channel.name)
        if limits.remove_acked or limits.max_age_ns:  # space is freed while the mirror advances
            task, size = "the next step of the mirror", READ_MAX_BYTES
        if text := self._port.disk.stream_shortage(task, size, self._backlog_bytes):
            # New numbers would be logged as a new error at each attempt.
            advice = "enlarge the volume, or lower the channel's limits"
            raise JetStreamError(earlier if earlier.startswith(SHORTAGE) else f"{text}: {advice}")

    async def _next_frames(self, framer: Framer) -> list[bytes]:
        """Return the frames of the next write. The reads are small, so that the event loop is not blocked."""
        self._require_channel()
        channel, offset = self.channel, self.offset
        seq, end = self._window.sent + 1 - offset, channel.deliverable_seq
        may_batch = self._has_batches and not self.state.failures  # a batch hides an error's cause
        count = min(end - seq + 1, self._batch_size.count if may_batch else 1)
        start = max(seq, self.start, self._port.first_unexpired(channel))
        first, messages = self._port.store.reads.read_messages(channel, start, count, READ_MAX_BYTES)
        if first > seq:
            last = min(first - 1, end)
            await self._record_losses([(seq + offset, last + offset)], _REMOVED)
            return framer.frames(seq, framer.placeholders(seq, min(last, seq + count - 1), self.start))

        records: list[Record] = framer.records(seq, messages)
        read, size = len(messages), sum(map(len, messages))
        while read == len(records) < count and size < BATCH_MAX_BYTES:
            await asyncio.sleep(0)
            self._require_channel()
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
                    seq, self.name, self.stream,
                )  # fmt: skip
            return [alone[0]]
        reason = f"the size with headers exceeds {framer.max_bytes} bytes. Raise max_payload or the stream's limits"
        await self._record_losses([(seq + offset, seq + offset)], reason)
        return framer.frames(seq, framer.placeholders(seq, seq, self.start))


def _log_position(channel: Channel, stream: StreamView, before: Binding, after: Binding, acked: int) -> None:
    """Log anything unusual about the position that a check has found. `acked` is the position before the check."""
    last = stream.last_seq
    if after.offset != before.offset:
        logger.log(
            logging.WARNING if before.stream else logging.INFO,
            'Stream "%s" ends with messages that channel "%s" does not have. Message %d follows them at '
            "sequence %d, so the offset is now %d",
            stream.name, channel.name, after.start, after.start + after.offset, after.offset,
        )  # fmt: skip
    elif last < acked:
        logger.warning(
            'Stream "%s" has lost the acknowledged messages %d to %d: mirroring them again from channel "%s"',
            stream.name, last + 1, acked, channel.name,
        )  # fmt: skip
    elif not before.stream and channel.first_seq <= last < stream.first_seq:
        logger.warning(
            'Stream "%s" is empty, but its last sequence and time fit channel "%s": continuing after message %d. '
            "If the earlier messages were never mirrored, delete the stream",
            stream.name, channel.name, last,
        )  # fmt: skip


def foreign_message_error(channel: Channel, stream: str, first: int, seq: int) -> str:
    """Return the error of a blocked mirror. A removal is the last advice, since JetStream acknowledged the message."""
    which, them = (f"messages {first} to {seq} do", "them") if first < seq else (f"message {seq} does", "it")
    return (
        f"stream {which} not match the channel: another publisher wrote {them}. "
        f"Run `stan-admin jetstream move-publishers {shlex.quote(channel.name)}`, which gives each side the messages "
        "that it lacks, and makes the channel refuse publishes. If its publishers are not moving to JetStream yet, "
        "stop the other publisher first, and afterwards repeat the command with --back. "
        f"Only if nobody needs the stream's last message, remove it instead (nats stream rmm {stream} {seq}), "
        "and mirroring will continue after it"
    )
