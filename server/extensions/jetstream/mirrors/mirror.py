"""Mirrors one channel to one JetStream stream: first the backlog, then live messages.

The stream's last sequence is the mirror's position, and the channel's `Binding` translates it to a channel sequence.
Interruptions, leader changes and even two leaders writing briefly at once are harmless: only committed messages are
written, and JetStream accepts each only at its own sequence.

A *check* reads the stream's state to find where to resume, for example after an error (see `stages.MIRROR`).
"""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from server.config.models.channel_limits import EffectiveLimits
from server.errors import Cause
from server.extensions.jetstream.client.api import NOT_CONNECTED, POLL_INTERVAL_S, JetStreamError, stream_info
from server.extensions.jetstream.client.stream_creation import Destination
from server.extensions.jetstream.client.stream_limits import apply_limits, limit_changes, raised_limits
from server.extensions.jetstream.client.streams import Info, allow_batches
from server.extensions.jetstream.copying import stages
from server.extensions.jetstream.copying.frames import BATCH_MIN
from server.extensions.jetstream.copying.guarantees import explained
from server.extensions.jetstream.copying.runner import Runner, Shared
from server.extensions.jetstream.copying.stages import BridgeEvent, BridgeStage
from server.extensions.jetstream.copying.stream_view import hole_count
from server.extensions.jetstream.mirrors.ledger import REMOVED, Ledger
from server.extensions.jetstream.mirrors.locating import Locator
from server.extensions.jetstream.mirrors.writing import MirrorWriter
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.mirror_pb2 import Remains
from server.extensions.jetstream.records.states import FINISHED_KEY, is_switched, phase_of
from server.extensions.jetstream.records.status import BINDING_KEY, NOT_CHECKED
from server.protocol.bridge_status import BridgeStatus
from store.machine.state import Channel

logger = logging.getLogger(__name__)

CATCH_UP_TIMEOUT_S: Final = 10.0


class Mirror(Runner):
    """Copies one channel to its JetStream stream while its `run` task is active."""

    TABLE, VERB, UNCHECKED = stages.MIRROR, "mirror", NOT_CHECKED

    def __init__(self, shared: Shared, channel: Channel, destination: Destination, initial: Binding) -> None:
        """Prepare a mirror. It uses the binding `initial` if the channel has no committed one yet."""
        super().__init__(shared, channel.name, shared.checking)
        self.channel = channel
        self._replicas = destination.replicas
        self._ledger = Ledger(shared, channel, destination, initial)
        self._writer = MirrorWriter(shared, self._ledger, self._wakeup)
        self._locator = Locator(shared, self._ledger, self._writer, is_new=initial.is_new)
        self._limits: EffectiveLimits | None = None
        """The channel's limits at the last check."""
        self._config: Info = {}
        """The stream's configuration at the last check, or nothing if that could not update it."""
        self._warning = ""
        """The problems with the stream's settings that the last check found. They do not stop copying."""

    @property
    def is_served(self) -> bool:
        return self._ledger.is_served

    @property
    def is_bound(self) -> bool:
        return bool(self._locator.sole_writer_ns)

    @property
    def is_blocked(self) -> bool:
        """Whether the stream ends with another publisher's messages, so that the mirror cannot write."""
        return bool(self.binding.blocked_at)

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
        self._ledger.is_retired = True
        self.check_soon()

    @property
    def stream(self) -> str:
        return self._ledger.stream

    @property
    def binding(self) -> Binding:
        return self._ledger.binding

    @property
    def offset(self) -> int:
        return self.binding.offset

    @property
    def start(self) -> int:
        return self.binding.start

    @property
    def first_uncopied(self) -> int:
        """The first channel sequence that belongs in the stream, but is not known to be there."""
        return self.binding.first_uncopied(self.channel.extension_state, self.stream, self._writer.window.acked)

    def describe(self) -> str:
        return f'channel "{self.name}" to stream "{self.stream}"'

    def bridge_status(self) -> BridgeStatus:
        channel, acked = self.channel, self._writer.window.acked
        lag = max(self.binding.in_stream(channel.last_seq) - acked, 0)
        lag = lag if self.is_checked else min(lag, channel.count)
        progress = {"last_sequence": acked, "lag": lag, "trouble": self.trouble, "offset": self.offset}
        progress["cause"] = self.cause
        progress["warning"] = self._warning
        progress["phase"] = phase_of(channel).decode()
        return self.binding.status(channel.extension_state, self.name, self.stream, direction="to", **progress)

    async def look(self) -> None:
        """Save the checkpoint, poll the stream, and schedule a check if it or a setting has changed unexpectedly.

        Nothing else notifies an idle mirror if JetStream restarts behind a leaf node, or on another NATS server.
        """
        self.save_checkpoint()
        acked, is_unbound = self._writer.window.acked, BINDING_KEY not in self.channel.extension_state
        if self.is_served and self.trouble:
            return  # it is retrying anyway
        is_outdated = not self.is_served or self._limits != self._port.limits_of(self.name)
        lacks_replicas = self.name in self._replicas.pending
        if is_outdated or lacks_replicas or is_unbound:
            self.check_soon()
            return

        # A mirror that is writing notices a change of the stream's end by itself, but not one of its settings.
        was_idle = acked == self._deliverable_to
        with suppress(JetStreamError):
            info = await stream_info(self._jetstream, self.stream)
            is_idle = was_idle and acked == self._writer.window.sent
            has_other_end = is_idle and (info["state"]["last_seq"], hole_count(info)) != (acked, self._locator.holes)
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
            text = f"the stream is not known to have message {seq} of the channel: {reason}"
            raise JetStreamError(text, cause=Cause.TRANSIENT)

    def _has_reached(self, seq: int) -> bool:
        is_confirmed = self._writer.window.acked >= self.binding.in_stream(seq)
        return is_confirmed and self.is_checked and self.trouble != NOT_CONNECTED

    async def finish(self, first: int, seq: int) -> None:
        """Mirror the remaining messages `first` to `seq` before a source takes over. Raises ServerError if stuck."""
        failed_at = -1
        self._locator.written = first - 1
        try:
            while True:
                number = self._shared.connection_number
                info = await self._locator.locate(self._port.limits_of(self.name))
                with suppress(JetStreamError):  # a source may lack the permission
                    info = await allow_batches(self._jetstream, info)
                self._writer.attach(info)
                self._checked_on = number
                if self._has_reached(seq):
                    return
                try:
                    while self.is_checked and self._has_unsent:
                        await self._write()
                except JetStreamError:
                    if failed_at == self._writer.window.acked:
                        raise
                    failed_at = self._writer.window.acked
                await asyncio.sleep(POLL_INTERVAL_S)
        finally:
            self.save_checkpoint()
            self.detach()

    async def back_off(self) -> BridgeEvent:
        self.save_checkpoint()
        first = max(self._writer.window.sent + 1, self.binding.origin)
        last = self.binding.in_stream(self.channel.first_seq - 1)
        if self.is_bound and first <= last:  # before the first check, an earlier leader may have written them
            with suppress(JetStreamError):  # they are recorded before the mirror writes again
                await self._ledger.record_losses([(first, last)], REMOVED)
        return await super().back_off()

    def save_start(self) -> None:
        """Propose the binding and checkpoint, so that later leaders count messages removed unmirrored as lost."""
        self._ledger.propose(BINDING_KEY, self.binding.encode())
        self.save_checkpoint()

    def save_checkpoint(self) -> None:
        self._ledger.save_checkpoint(self._writer.window.acked)

    def remains(self, last: int) -> Remains:
        """Return the record of losses that outlives this channel's deletion. Log unconfirmed messages up to `last`."""
        first, window, binding = self.first_uncopied, self._writer.window, self.binding
        if first <= last:
            logger.warning(
                'Channel "%s" was deleted before stream "%s" confirmed its messages %d to %d: they %s lost', self.name,
                self.stream, first, last, "are" if self.is_bound and window.sent == window.acked else "may be",
            )  # fmt: skip
        end = window.acked if self.is_in_doubt else 0
        now_ns = self._port.shell.wall_ns()
        return binding.remains(self.channel.extension_state, self.stream, first, last, end=end, time_ns=now_ns)

    # ---- checking the stream

    async def check(self) -> BridgeEvent:
        """Find the position at which to resume, and prepare the stream."""
        limits = self._port.limits_of(self.name)
        info = await self._replicas.adjust(self._jetstream, self.name, await self._locator.locate(limits))
        info = await self._configure(info, limits)
        if not (info["state"]["messages"] or info["config"].get("deny_purge")):
            await self._locator.skip_removed()
        self._writer.measure_backlog(info, limits)
        self._writer.attach(info)
        self.save_checkpoint()
        return BridgeEvent.CHECKED

    async def _configure(self, info: Info, limits: EffectiveLimits) -> Info:
        """Return the stream with the channel's limits and with batches. A failure is a warning, and is retried.

        Raises JetStreamError instead if the stream could evict the jobs of a work queue.
        """
        failure = ""
        try:
            info = await apply_limits(self._jetstream, info, limits, limit_changes(info, limits))
        except JetStreamError as error:
            if limits.is_work_queue and raised_limits(info, limits):
                raise
            failure = str(error)
        try:
            if FINISHED_KEY not in self.channel.extension_state:  # after `finish`, nothing would undo the setting
                info = await allow_batches(self._jetstream, info)
        except JetStreamError as error:
            failure = failure or f"messages are mirrored singly, because allow_atomic cannot be set: {error}"
        self._limits = limits
        self._config = {} if failure else info["config"]

        warning = ". ".join(filter(None, (failure, explained(self._shared.differences(self.name, info["config"])))))
        if warning not in ("", self._warning):
            logger.warning('Stream "%s" of channel "%s": %s', self.stream, self.name, warning)
        self._warning = warning
        return info

    def detach(self) -> None:
        self._writer.detach()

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
                self._writer.batch_size.note_caught_up()
                if not self._is_check_due:
                    await self._wakeup.wait()
            if self._is_check_due:
                break
        return BridgeEvent.CHECK_DUE

    @property
    def _deliverable_to(self) -> int:
        """The stream sequence of the last message that the mirror may write."""
        return self.binding.in_stream(self.channel.deliverable_seq)

    @property
    def _has_unsent(self) -> bool:
        return self._writer.window.sent < self._deliverable_to

    async def _write(self) -> None:
        """Wait for this mirror's turn, and write one batch, or the messages that are too few for one."""
        window = self._writer.window
        async with self._shared.turns.turn(self, is_urgent=self._is_check_due or is_switched(self.channel)):
            end = min(self._deliverable_to, window.sent + BATCH_MIN)
            while window.sent < end and self.is_checked:
                self._ledger.require_channel()
                if self._limits not in (None, self._port.limits_of(self.name)):  # the old limits could drop messages
                    self._is_check_due = True
                    return
                await self._writer.send(self.state)
                await self._writer.wait_for_ack(lambda: self.is_checked)
                if window.acked == window.sent and self.state.stage is BridgeStage.COPYING:
                    self._handle(BridgeEvent.PROGRESS)
