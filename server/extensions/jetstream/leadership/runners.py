"""Starts and stops the mirrors (channel to stream) and sources (stream to channel) on the leader."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from operator import methodcaller
from typing import Final

from server.broker.channels import Feed
from server.errors import Cause, RequestError
from server.extensions.jetstream.client.api import (
    NOT_CONNECTED,
    POLL_INTERVAL_S,
    RETRY_DELAYS_S,
    JetStreamError,
    stream_info,
)
from server.extensions.jetstream.client.replicas import Replicas
from server.extensions.jetstream.client.stream_creation import Destination
from server.extensions.jetstream.client.streams import forbid_batches
from server.extensions.jetstream.consumers.leftovers import Leftovers
from server.extensions.jetstream.consumers.watch import MovedConsumers
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.directions.change import DirectionChange
from server.extensions.jetstream.directions.switches import Switches
from server.extensions.jetstream.mirrors.mirror import Mirror
from server.extensions.jetstream.records.alignment import Alignment
from server.extensions.jetstream.records.binding import Binding, binding_of, remains_of
from server.extensions.jetstream.records.position import POSITION_KEY, position_in
from server.extensions.jetstream.records.states import (
    CLOSED,
    Direction,
    direction_of,
    is_switched,
    open_crossing,
    phase_of,
)
from server.extensions.jetstream.retention.visits import Visits
from server.extensions.jetstream.sources.source import Source
from server.protocol.subjects import OUTBOX_PREFIX, POSITION_CHANNEL_PREFIX
from server.protocol.sublist import Sublist
from store.machine.extension_state import values_of
from store.machine.state import Channel

WATCH_INTERVAL_S: Final = 5.0
WATCH_BATCH: Final = 32
WATCH_STEP_S: Final = 0.5
"""The pause, in seconds, between two batches of mirrors during the periodic poll of all their streams."""


class Runners:
    """The mirrors and sources of one leadership. A channel has at most one of them at a time."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self.port = port = shared.port
        self.jetstream = shared.jetstream
        self._options = options = port.options.jetstream
        self._patterns = Sublist(options.mirror)
        self.stream_names = options.stream_names()
        self._chosen_names = frozenset(self.stream_names.values())
        self._replicas = Replicas.of(port.options)
        self._first_new_id = port.state.next_channel_id
        """The ID of the first channel that is created during this leadership."""
        self._by_name: dict[str, Mirror] = {}
        self._by_channel: dict[int, Mirror | None] = {}
        """The mirror of each channel seen so far, keyed by channel ID. None if the channel is not mirrored."""
        self.moved_consumers = MovedConsumers(self._shared, self.stream_of)
        self.leftovers = Leftovers(self._shared, self.moved_consumers)
        self.visits = Visits(self._shared, self._alignment, self.moved_consumers)
        self.switches = Switches(self._shared, self._new_source, self._mirror_ended, self._redirect)
        subjects = options.source_subjects()
        self.configured = {
            name: self._new_source(name, stream, subjects.get(name, "")) for name, stream in options.sources().items()
        }
        """The sources that the configuration names. `switches` has those of switched channels."""
        for name, source in self.configured.items():
            selected = f"/{subjects[name]}" if name in subjects else ""
            setting = f'jetstream source "{name}={source.stream}{selected}"'
            port.feeds[name] = Feed(setting, POSITION_KEY, options.refuse_publishes)
            port.unexpiring.add(POSITION_CHANNEL_PREFIX + name)

    def recover(self) -> Iterator[None]:
        """Start the mirrors that must record their starting point before clients publish.

        These are mirrors that are newly configured, replace a source, or were restored from a backup. A switched
        channel gets its source here too.
        """
        state = self.port.state
        self.port.observe(self._note_messages)
        for channel in tuple(state.channels.values()):
            is_idle_since_restore = state.restored_ns > 0 and channel.last_timestamp_ns <= state.restored_ns
            lacks_start = direction_of(channel) in (Direction.UNBOUND, Direction.CROSSING, Direction.REVERSED)
            if lacks_start or is_idle_since_restore or is_switched(channel):
                self._note(channel.channel_id)
                if mirror := self._by_channel.get(channel.channel_id):
                    mirror.save_start()
            yield

    def start(self) -> Iterator[None]:
        """Start all configured sources. The remaining mirrors follow in the background."""
        port = self.port
        port.shell.schedule_in_slices(map(self._note_messages, tuple(port.state.channels_by_id)))
        port.shell.start(self._watch, "Checking the streams of idle mirrors", retry_s=RETRY_DELAYS_S[-1])
        port.shell.start(self.moved_consumers.watch, "Checking moved durables", retry_s=RETRY_DELAYS_S[-1])
        port.shell.start(self.leftovers.watch, "Checking for unfinished moves", retry_s=RETRY_DELAYS_S[-1])
        port.shell.start(self._forbid_batches, "Checking the streams of removed mirrors", retry_s=RETRY_DELAYS_S[-1])
        self.switches.start()
        for source in self.configured.values():
            port.shell.start(source.run, f"Copying {source.describe()}", retry_s=RETRY_DELAYS_S[-1])
            yield

    async def _forbid_batches(self) -> None:
        """Remove `allow_atomic` from the streams whose mirrors have left the configuration (O1602)."""
        for channel in tuple(self.port.state.channels.values()):
            is_unconfigured = not (self.is_mirrored(channel.name) or is_switched(channel))
            was_mirrored = is_unconfigured and direction_of(channel) in (Direction.MIRRORING, Direction.BLOCKED)
            if was_mirrored and self._shared.serves(channel):
                await self._forbid_batches_in((binding_of(channel) or Binding()).stream)

    async def _forbid_batches_in(self, stream: str) -> None:
        with suppress(JetStreamError):  # the stream works with the setting too
            await forbid_batches(self.jetstream, await stream_info(self.jetstream, stream))

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(WATCH_INTERVAL_S)
            runners: list[Mirror | Source] = [*self._by_name.values(), *self._all_sources()]
            for count, runner in enumerate(runners, 1):
                self.port.shell.start(runner.look, f"Checking {runner.describe()}", retry_s=WATCH_INTERVAL_S)
                if (channel := self.port.state.channels.get(runner.name)) and self._shared.serves(channel):
                    self.visits.note(channel)  # nothing else shows that a channel has removed messages
                if count % WATCH_BATCH == 0:
                    await asyncio.sleep(WATCH_STEP_S)

    def _note(self, channel_id: int) -> None:
        """Wake the mirror of a channel that is new or has new messages, starting the mirror if necessary."""
        if channel_id not in self._by_channel:
            channel = self.port.state.channels_by_id.get(channel_id)
            if channel is None or not self._shared.serves(channel):  # an arriving channel is noted again when served
                return
            self._by_channel[channel_id] = self._start_mirror(channel) if self._has_mirror(channel) else None
            self._follow_phase(channel)
        if (mirror := self._by_channel[channel_id]) is not None:
            mirror.wake()

    def _note_messages(self, channel_id: int) -> None:
        """Start or wake a channel's mirror, and schedule the work on the stream of its mirror or source."""
        channel = self.port.state.channels_by_id.get(channel_id)
        if channel is not None and (self.running(channel) or is_switched(channel)):
            self.visits.note(channel)

    def _alignment(self, channel: Channel) -> Alignment | None:
        """Return how a channel corresponds to its stream, or None if that is unchecked or a crossing is open."""
        runner = self.source(channel.name) or self._by_channel.get(channel.channel_id)
        if runner is None or runner.trouble == NOT_CONNECTED:
            return None
        if isinstance(runner, Mirror):
            # A mirror that fails to write still knows its offset, and a purge may be what it needs.
            if not (runner.is_bound or runner.is_blocked):
                return None
            return Alignment.of(channel, runner.stream, runner.first_uncopied - 1, runner.offset, None)

        if not runner.is_checked or open_crossing(channel, runner.stream):
            return None
        position = position_in(channel.extension_state, runner.stream)
        return Alignment.of(channel, runner.stream, channel.last_seq, position.passed - channel.last_seq, position)

    def _redirect(self, channel: Channel) -> None:
        """Start or retire the mirror of a channel whose phase may have changed."""
        mirror = self._by_channel.get(channel.channel_id)
        if mirror is None and self._has_mirror(channel):
            mirror = self._by_channel[channel.channel_id] = self._start_mirror(channel)
            mirror.save_start()
        elif mirror is not None and not self._has_mirror(channel):
            mirror.retire()
            self._by_channel[channel.channel_id] = None
            self.visits.request(channel, is_urgent=True)  # the stream is about to get limits that refuse
        self._follow_phase(channel)

    def _follow_phase(self, channel: Channel) -> None:
        if channel.name not in self.configured:
            self.switches.follow(channel, self._by_channel.get(channel.channel_id))

    async def complete(self) -> None:
        """Start every mirror that is not running yet. Otherwise they start in the background or on a publish."""
        missing = self.port.state.channels_by_id.keys() - self._by_channel.keys()
        await self.port.shell.run_in_slices(map(self._note, missing))

    def served(self) -> list[Mirror | Source]:
        running: list[Mirror | Source] = [*filter(None, self._by_channel.values()), *self._all_sources()]
        return [runner for runner in running if runner.is_served]

    def mirror_of(self, channel: Channel) -> Mirror:
        """Return the mirror of `channel`. Raises RequestError if it is not mirrored."""
        self._note(channel.channel_id)
        mirror = self._by_channel.get(channel.channel_id)
        if mirror is None:
            raise RequestError(
                f'channel "{channel.name}" is not mirrored', Cause.SETTING, field="channel", value=channel.name
            )
        return mirror

    def source_of(self, channel: Channel) -> Source:
        """Return the source of `channel`, which must have one."""
        source = self.source(channel.name)
        assert source is not None
        return source

    def running(self, channel: Channel) -> Mirror | Source | None:
        """Return whichever copies between the channel and its stream."""
        self._note(channel.channel_id)
        return self.source(channel.name) or self._by_channel.get(channel.channel_id)

    def source(self, name: str) -> Source | None:
        return self.configured.get(name) or self.switches.source(name)

    def _all_sources(self) -> list[Source]:
        return [*self.configured.values(), *self.switches.sources()]

    def _has_mirror(self, channel: Channel) -> bool:
        """Return whether a mirror must run. For a switched channel, its phase decides that instead of the patterns."""
        if is_switched(channel):
            return phase_of(channel) == CLOSED and channel.name not in self.configured
        return self.is_mirrored(channel.name)

    def is_mirrored(self, name: str) -> bool:
        """Return whether a configured mirror pattern matches the channel.

        Channels that have a `source` entry, those that store source positions, and outboxes are never mirrored.
        """
        if name in self.configured or name.startswith((POSITION_CHANNEL_PREFIX, OUTBOX_PREFIX)):
            return False
        return self._patterns.entry_of(name) is not None

    def initial_binding(self, name: str, first_seq: int, *, is_new: bool) -> Binding:
        state = self.port.state
        may_have_past = self.port.options.store == "MEMORY" or state.restored_ns or self._shared.has_deleted_channels
        is_first = not may_have_past or remains_of(values_of(state, name)).is_first
        return Binding(origin=1 if is_new else first_seq, is_new=is_new, is_first=is_first)

    def _new_mirror(self, channel: Channel, stream: str = "") -> Mirror:
        name, subject = channel.name, self._options.prefix + channel.name
        is_new = channel.channel_id >= self._first_new_id and name not in self.port.state.homes
        initial = self.initial_binding(name, self.port.first_unexpired(channel), is_new=is_new)
        cluster = self.port.options.cluster_id
        stream = stream or self.stream_names.get(name, "")
        checks_subject = not self._options.has_prefix
        destination = Destination(cluster, name, subject, self._replicas, stream, self._chosen_names, checks_subject)
        return Mirror(self._shared, channel, destination, initial)

    def _new_source(self, name: str, stream: str, subject: str = "") -> Source:
        return Source(self._shared, name, stream, subject, partial(DirectionChange, self._shared, self._new_mirror))

    def _start_mirror(self, channel: Channel) -> Mirror:
        name, mirror = channel.name, self._new_mirror(channel)

        async def run() -> None:
            # A deleted channel's last messages must not be mixed with this one's.
            while (previous := self._by_name.setdefault(name, mirror)) is not mirror and mirror.is_served:
                previous.check_soon()
                await asyncio.sleep(POLL_INTERVAL_S)
            await mirror.run()
            if self._by_channel.get(channel.channel_id) is mirror:  # a retired one has been replaced
                del self._by_channel[channel.channel_id]
            if previous is mirror:
                # A channel that has moved is mirrored by another cluster group, but a deleted one by nobody.
                if mirror.is_bound and name not in self.port.state.channels and self.port.serves(name):
                    await self._forbid_batches_in(mirror.stream)
                del self._by_name[name]

        self.port.shell.start(run, f'Mirroring channel "{name}"', retry_s=RETRY_DELAYS_S[-1])
        return mirror

    async def _mirror_ended(self, name: str) -> None:
        """Wait until no mirror runs for a channel with this name."""
        while (previous := self._by_name.get(name)) is not None:
            previous.check_soon()
            await asyncio.sleep(POLL_INTERVAL_S)

    def connected(self) -> None:
        self._shared.connection_number += 1
        runners = (*self._all_sources(), *self._by_name.values())
        self.port.shell.schedule_in_slices(map(methodcaller("check_soon"), runners))

    def view(self, channel: Channel) -> Mirror | None:
        """Return the channel's running mirror, or an unstarted one to read its stored state; None if not mirrored."""
        if not self._has_mirror(channel):
            return None
        return self._by_channel.get(channel.channel_id) or self._new_mirror(channel)

    def stream_of(self, channel: Channel) -> str:
        """Return the stream of the channel's source or mirror, or "" if it has neither."""
        if copy := self.source(channel.name) or self.view(channel):
            return copy.stream
        is_source_pending = is_switched(channel)
        return (binding_of(channel) or Binding()).stream if is_source_pending else ""
