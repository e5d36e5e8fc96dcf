"""Finds a mirror's stream and its position there, and records what the stream has lost. `resume.py` decides."""

import logging
from contextlib import suppress
from dataclasses import replace
from functools import partial

from server.broker.loading import until_loaded
from server.config.embedded.nats_jetstream import Identity, mirrors_to_embedded
from server.config.models.channel_limits import EffectiveLimits
from server.extensions.jetstream.client.api import CLUSTER_UNAVAILABLE, JetStreamError
from server.extensions.jetstream.client.stream_creation import find_or_create, foreign_error
from server.extensions.jetstream.client.streams import CLUSTER_KEY, Info, channel_of, claim, metadata_of
from server.extensions.jetstream.copying.lost_end import checked
from server.extensions.jetstream.copying.resume import CLOCK_SLACK_NS, ChannelView, StreamView, resume
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.copying.stream_view import hole_count, holes_of, stored_message, view_of
from server.extensions.jetstream.mirrors.after_source import past_copies
from server.extensions.jetstream.mirrors.ledger import REMOVED, Ledger
from server.extensions.jetstream.mirrors.writing import MirrorWriter
from server.extensions.jetstream.records.binding import Binding, remains_of
from server.extensions.jetstream.records.status import SHOWN_RANGES_MAX
from stan_common.shell import command_line
from store.entries.message import timestamp_ns
from store.machine.state import Channel

logger = logging.getLogger(__name__)


class Locator:
    """Moves a mirror's binding and writer to the end of its stream. The asynchronous methods raise JetStreamError."""

    def __init__(self, shared: Shared, ledger: Ledger, writer: MirrorWriter, *, is_new: bool) -> None:
        self.written = 0 if is_new else ledger.channel.last_seq
        """The highest channel sequence that any mirror may have written to the stream before the last check."""
        self.sole_writer_ns = 0
        """The time at which this mirror first found its position, or 0."""
        self.holes = 0
        """The number of messages missing between the stream's first and last sequence at the last check."""
        self._shared = shared
        self._port = shared.port
        self._jetstream = shared.jetstream
        self._ledger = ledger
        self._channel = ledger.channel
        self._destination = ledger.destination
        self._writer = writer

    async def locate(self, limits: EffectiveLimits) -> Info:
        """Find or create the stream, find where to resume, and mark it as this cluster's."""
        self._ledger.require_channel()
        jetstream, channel, before = self._jetstream, self._channel, self._ledger.binding
        try:
            info = await find_or_create(jetstream, self._destination, before.stream, limits, self._shared.creating)
        except JetStreamError as error:
            raise self._explained(error) from error.__cause__

        stream = view_of(self._shared, info, channel, before)
        if before.stream not in ("", stream.name):
            uncopied = before.first_uncopied(channel.extension_state, self._ledger.stream, self._writer.window.acked)
            before = Binding(origin=min(self._port.first_unexpired(channel), uncopied), is_first=before.is_first)
            self._writer.continue_after(0)
        before = await past_copies(jetstream, info, channel, before)
        has_owner = CLUSTER_KEY in metadata_of(info["config"])
        if before.copied_to and stream.last_seq and not has_owner:  # a source that left no owner released no limits
            info = await claim(jetstream, info, self._destination.cluster, releases_limits=True)

        await self._find_position(before, stream, info)
        if hole_count(info) not in (0, self.holes):
            await self._record_holes(info)
        self.holes = hole_count(info)
        return await claim(jetstream, info, self._destination.cluster, releases_limits=False)

    async def skip_removed(self) -> None:
        """Advance an empty stream's sequence to the channel's first message, instead of writing filler messages."""
        position, binding = self._writer.window.acked, self._ledger.binding
        last = binding.in_stream(max(self._port.first_unexpired(self._channel), binding.start) - 1)
        if last > position:
            if last >= binding.origin:
                await self._ledger.record_losses([(max(position + 1, binding.origin), last)], REMOVED)
            await self._jetstream.request(f"STREAM.PURGE.{self._ledger.stream}", seq=last + 1)
            self._writer.continue_after(last)
            self.written = max(self.written, binding.in_channel(last))

    async def _find_position(self, before: Binding, stream: StreamView, info: Info) -> None:
        """Commit the binding that fits `stream`, and resume sending at the stream's end."""
        channel, window, last = self._channel, self._writer.window, stream.last_seq
        written = max(self.written, before.in_channel(window.written))
        binding = await self._fitting_binding(before, stream, info, written)

        # This is the last sequence that holds one of the channel's messages at the earlier offset.
        is_shifted = binding.offset != before.offset
        end = last
        if binding.blocked_at or is_shifted:
            end = before.in_stream((binding.blocked_at or binding.start) - 1)
        if is_shifted:  # the later losses get other sequences, and are recorded again
            binding = replace(binding, losses=binding.losses.before(end + 1))
        await self._ledger.commit(binding)

        position = end if binding.blocked_at else last
        self._writer.detach()
        self._writer.continue_after(position)
        self.written = max(written, binding.in_channel(position))
        if binding.blocked_at:
            with suppress(JetStreamError):  # the blockage is the more useful error, and the next check tries again
                await self._shared.keep_limits(channel, stream.name)
            raise JetStreamError(_foreign_message_error(channel, max(end + 1, stream.first_seq), last))
        self.sole_writer_ns = self.sole_writer_ns or max(self._port.shell.wall_ns(), channel.last_timestamp_ns)
        self._ledger.floors.clear()
        _log_position(channel, stream, before, binding, window.acked)

    async def _fitting_binding(self, before: Binding, stream: StreamView, info: Info, written: int) -> Binding:
        last, remains = stream.last_seq, remains_of(self._channel.extension_state)
        times = self.sole_writer_ns, self._ledger.floors.items(), self._port.state.restored_ns
        channel = ChannelView(self._channel.last_seq, self._timestamp_of, written, *times, remains.copied)
        binding = await until_loaded(self._port.shell, partial(resume, before, stream, channel))

        is_unrelated = last and not before.stream and (binding.offset == last or binding.blocked_at == 1)
        if is_unrelated and CLUSTER_KEY not in metadata_of(info["config"]):
            await until_loaded(self._port.shell, partial(self._check_adoption, before, stream, info["config"]))
        if before.is_new and last < remains.end and (await checked(self._jetstream, info, remains)).lost > remains.lost:
            # The stream has lost the deleted channel's last messages. Keeping their sequences reports them.
            return binding if binding.blocked_at else replace(binding, offset=remains.end)
        return binding

    async def _check_adoption(self, before: Binding, stream: StreamView, config: Info) -> None:
        """Raise JetStreamError if another cluster seems to have mirrored to a stream with no recorded owner (O728)."""
        stamp = await stream.stamp_of(stream.last_seq)
        if channel_of(config) or (stamp and stamp.sequence is not None):
            oldest_ns = self._timestamp_of(self._channel.first_seq)
            if before.is_first or (stamp and 0 < oldest_ns < stamp.timestamp_ns - CLOCK_SLACK_NS):
                raise foreign_error(config, "the mirror of another installation", self._destination.cluster)
            logger.warning(
                'Stream "%s" records no owner: assuming that its messages are from a deleted channel "%s"',
                stream.name, self._channel.name,
            )  # fmt: skip

    async def _record_holes(self, info: Info) -> None:
        binding, known = self._ledger.binding, self._ledger.binding.losses.ranges
        first = max(binding.in_stream(binding.start), known[0][0] if len(known) == SHOWN_RANGES_MAX else 0)
        reason = "they were deleted, or JetStream lost them in a crash. To mirror the channel again, delete the stream"
        await self._ledger.record_losses(await holes_of(self._jetstream, info, first), reason)

    def _timestamp_of(self, seq: int) -> int:
        self._ledger.require_channel()
        return timestamp_ns(stored_message(self._port.store, self._channel, seq))

    def _explained(self, error: JetStreamError) -> JetStreamError:
        """Add the likely cause to an error in finding or creating the stream."""
        identity = Identity.of(self._port.options)
        is_embedded_cluster = mirrors_to_embedded(self._port.options) and identity and identity.cluster_name
        lacks_leader = error.code == CLUSTER_UNAVAILABLE or isinstance(error.__cause__, TimeoutError)
        if is_embedded_cluster and lacks_leader and not self._ledger.binding.stream:
            return JetStreamError(
                f"{error}. Try again shortly, because it may be electing a leader. A JetStream cluster needs a second"
                " server, and a quorum of its servers: if this persists, start the other nodes, or remove the NATS"
                " cluster settings from a single node",
                error.code,
            )
        return self._destination.replicas.explained(self._channel.name, error)


def _log_position(channel: Channel, stream: StreamView, before: Binding, after: Binding, acked: int) -> None:
    """Log anything unusual about the position that a check has found. `acked` is the position before the check."""
    last = stream.last_seq
    if after.offset != before.offset:
        logger.log(
            logging.WARNING if before.stream else logging.INFO,
            'Stream "%s" ends with messages that channel "%s" does not have. Message %d follows them at '
            "sequence %d, so the offset is now %d",
            stream.name, channel.name, after.start, after.in_stream(after.start), after.offset,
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


def _foreign_message_error(channel: Channel, first: int, seq: int) -> str:
    """Return the error of a blocked mirror. It advises no removal, since JetStream has acknowledged the messages."""
    which, them = (f"messages {first} to {seq} do", "them") if first < seq else (f"message {seq} does", "it")
    move = command_line("stan-admin jetstream move-publishers", [channel.name])
    return (
        f"stream {which} not match the channel: another publisher wrote {them}. "
        f"Run `{move}`, which gives each side the messages "
        "that it lacks, and makes the channel refuse publishes. If its publishers are not moving to JetStream yet, "
        "stop the other publisher first, and afterwards repeat the command with --back"
    )
