"""Starts and stops the JetStream mirrors (channel to stream) and sources (stream to channel) on the leader."""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from operator import methodcaller
from typing import Final, Unpack

from server.broker.channels import ConsumerProblem, Feed, MovedHold, Uncopied
from server.errors import NatsUnavailableError, RequestError
from server.extensions.jetstream.client.api import (
    NOT_CONNECTED,
    POLL_INTERVAL_S,
    RETRY_DELAYS_S,
    STREAM_NOT_FOUND,
    JetStream,
    JetStreamError,
    briefly,
    if_found,
    stream_info,
)
from server.extensions.jetstream.client.replicas import Replicas, require_all_online
from server.extensions.jetstream.client.stream_creation import Destination
from server.extensions.jetstream.client.streams import forbid_batches, info_of
from server.extensions.jetstream.consumers.watch import MovedConsumers
from server.extensions.jetstream.copying.lost_end import checked
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.directions.change import DirectionChange
from server.extensions.jetstream.directions.switches import Switches
from server.extensions.jetstream.leadership.former_mirrors import FormerMirrors
from server.extensions.jetstream.mirrors.mirror import Mirror
from server.extensions.jetstream.records.alignment import Alignment
from server.extensions.jetstream.records.binding import REMAINS_KEY, Binding, binding_of, remains_of
from server.extensions.jetstream.records.mirror_pb2 import Remains
from server.extensions.jetstream.records.position import POSITION_KEY, position_in
from server.extensions.jetstream.records.states import (
    CLOSED,
    Direction,
    direction_of,
    is_switched,
    open_crossing,
    phase_of,
)
from server.extensions.jetstream.records.status import BINDING_KEY, NOT_CHECKED, MirrorOrSource
from server.extensions.jetstream.retention.missing_jobs import copied_in_crossing, uncopied_behind_source
from server.extensions.jetstream.retention.visits import Visits
from server.extensions.jetstream.sources.source import Source
from server.extensions.port import BrokerPort, Extension
from server.nats.connection import ConnectOptions
from server.nats.link import Link
from server.protocol.bridge_status import BridgeStatus
from server.protocol.subjects import OUTBOX_PREFIX, POSITION_CHANNEL_PREFIX
from server.protocol.sublist import Sublist
from store.entries.operations import MoveMark, SetExtensionState
from store.machine.extension_state import values_of
from store.machine.state import Channel

logger = logging.getLogger(__name__)

CONNECT_RETRY_S: Final = 5.0

WATCH_INTERVAL_S: Final = 5.0
WATCH_BATCH: Final = 32
WATCH_STEP_S: Final = 0.5
"""The pause, in seconds, between two batches of mirrors during the periodic poll of all their streams."""

DRAIN_TIMEOUT_S: Final = 5.0
"""Seconds for which a channel's deletion waits for its mirror to catch up. `stan-admin` retries after 10 s."""

IDENTITY_TIMEOUT_S: Final = 2.0
"""Time for which a channel move waits for JetStream, in seconds. The other cluster group gives up after 5 s."""


class JetStreamConnection:
    """The NATS connection to JetStream. It lives as long as the process, and each leadership uses it in turn."""

    def __init__(self, **dialling: Unpack[ConnectOptions]) -> None:
        self.link = Link(name="_NSS-jetstream", on_connected=self._connected, **dialling)
        self.observers: list[Callable[[], None]] = []
        """The functions to call each time the connection is established."""

    def _connected(self) -> None:
        for observer in self.observers:
            observer()

    async def connect(self) -> None:
        while True:
            try:
                await self.link.connect()
            except NatsUnavailableError as error:
                logger.error("JetStream is unreachable: %s", error)  # noqa: TRY400  a traceback adds nothing
                await asyncio.sleep(CONNECT_RETRY_S)
            else:
                return


class _Deleted:
    """Keeps reporting the messages that a mirror failed to copy, after its channel has been deleted."""

    def __init__(self, name: str, remains: Remains, jetstream: JetStream) -> None:
        self.name = name
        self.remains = remains
        self._jetstream = jetstream

    def bridge_status(self) -> BridgeStatus:
        values = {REMAINS_KEY: self.remains.SerializeToString()}
        trouble = NOT_CHECKED if self.remains.end else ""
        progress = {"direction": "to", "last_sequence": 0, "lag": 0, "trouble": trouble}
        return Binding().status(values, self.name, self.remains.stream, **progress)

    async def refresh(self) -> None:
        with suppress(JetStreamError):
            if self.remains.end and (info := await info_of(self._jetstream, self.remains.stream)):
                self.remains = await checked(self._jetstream, info, self.remains)
            self.remains.end = 0


class Bridge(Extension, FormerMirrors):
    """Runs the mirrors (channel to stream) and the sources (stream to channel) for one leadership."""

    def __init__(self, port: BrokerPort, connection: JetStreamConnection) -> None:
        super().__init__(port)
        self._connection = connection
        self._options = options = port.options.jetstream
        self.jetstream = JetStream(connection.link, options.domain)
        self._patterns = Sublist(options.mirror)
        self._stream_names = options.stream_names()
        self._chosen_names = frozenset(self._stream_names.values())
        self._replicas = Replicas.of(port.options)
        self._shared = Shared(port, self.jetstream)
        self._first_new_id = port.state.next_channel_id
        """The ID of the first channel that is created during this leadership."""
        self._by_name: dict[str, Mirror] = {}
        self._by_channel: dict[int, Mirror | None] = {}
        """The mirror of each channel seen so far, keyed by channel ID. None if the channel is not mirrored."""
        self._deleted: dict[str, _Deleted] = {}
        self.moved_consumers = MovedConsumers(self._shared, self._stream_of)
        self.differences = self._shared.differences
        self.visits = Visits(self._shared, self._alignment, self.moved_consumers)
        self.switches = Switches(self._shared, self._new_source, self._mirror_ended, self._redirect)
        subjects = options.source_subjects()
        self._sources = {
            name: self._new_source(name, stream, subjects.get(name, "")) for name, stream in options.sources().items()
        }
        """The sources that the configuration names. `switches` has those of switched channels."""
        for name, source in self._sources.items():
            selected = f"/{subjects[name]}" if name in subjects else ""
            setting = f'jetstream source "{name}={source.stream}{selected}"'
            port.feeds[name] = Feed(setting, POSITION_KEY, options.refuse_publishes)
            port.unexpiring.add(POSITION_CHANNEL_PREFIX + name)

    def recover(self) -> Iterator[None]:
        """Start the mirrors that must record their starting point before clients publish.

        These are mirrors that are newly configured, replace a source, or were restored from a backup. A switched
        channel gets its source here too.
        """
        port, state, observers = self.port, self.port.state, self._connection.observers
        port.observe(self._note_messages)
        observers.append(self._connected)
        port.shell.at_end(partial(observers.remove, self._connected))
        for channel in tuple(state.channels.values()):
            is_idle_since_restore = state.restored_ns > 0 and channel.last_timestamp_ns <= state.restored_ns
            lacks_start = direction_of(channel) in (Direction.UNBOUND, Direction.CROSSING, Direction.REVERSED)
            if lacks_start or is_idle_since_restore or is_switched(channel):
                self._note(channel.channel_id)
                if mirror := self._by_channel.get(channel.channel_id):
                    mirror.save_start()
            yield
        for name in tuple(state.kept_ids):
            if self.is_mirrored(name) and (remains := remains_of(values_of(state, name))).stream:
                self._deleted[name] = _Deleted(name, remains, self.jetstream)
            yield

    def start(self) -> Iterator[None]:
        """Start all configured sources. The remaining mirrors follow in the background."""
        port = self.port
        port.shell.schedule_in_slices(map(self._note_messages, tuple(port.state.channels_by_id)))
        port.shell.start(self._watch, "Checking the streams of idle mirrors", retry_s=RETRY_DELAYS_S[-1])
        port.shell.start(self.moved_consumers.watch, "Checking moved durables", retry_s=RETRY_DELAYS_S[-1])
        port.shell.start(self._forbid_batches, "Checking the streams of removed mirrors", retry_s=RETRY_DELAYS_S[-1])
        self.switches.start()
        for source in self._sources.values():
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
        runner = self._source(channel.name) or self._by_channel.get(channel.channel_id)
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
        if channel.name not in self._sources:
            self.switches.follow(channel, self._by_channel.get(channel.channel_id))

    async def complete(self) -> None:
        """Start every mirror that is not running yet. Otherwise they start in the background or on a publish."""
        missing = self.port.state.channels_by_id.keys() - self._by_channel.keys()
        await self.port.shell.run_in_slices(map(self._note, missing))

    def mirrors_and_sources(self) -> list[MirrorOrSource]:
        """Return the mirrors and sources of the channels served here, and the deleted channels that have losses."""
        running: list[Mirror | Source] = [*filter(None, self._by_channel.values()), *self._all_sources()]
        deleted = (report for name, report in self._deleted.items() if name in self.port.state.kept_ids)
        return [
            *(runner for runner in running if runner.is_served),
            *(report for report in deleted if report.remains.lost or report.remains.end),
            *super().mirrors_and_sources(),
        ]

    def mirror_of(self, channel: Channel) -> Mirror:
        """Return the mirror of `channel`. Raises RequestError if it is not mirrored."""
        self._note(channel.channel_id)
        mirror = self._by_channel.get(channel.channel_id)
        if mirror is None:
            raise RequestError(f'channel "{channel.name}" is not mirrored', field="channel", value=channel.name)
        return mirror

    def source_of(self, channel: Channel) -> Source:
        """Return the source of `channel`, which must have one."""
        source = self._source(channel.name)
        assert source is not None
        return source

    def running(self, channel: Channel) -> Mirror | Source | None:
        """Return whichever copies between the channel and its stream."""
        self._note(channel.channel_id)
        return self._source(channel.name) or self._by_channel.get(channel.channel_id)

    def _source(self, name: str) -> Source | None:
        return self._sources.get(name) or self.switches.source(name)

    def _all_sources(self) -> list[Source]:
        return [*self._sources.values(), *self.switches.sources()]

    def _has_mirror(self, channel: Channel) -> bool:
        """Return whether a mirror must run. For a switched channel, its phase decides that instead of the patterns."""
        if is_switched(channel):
            return phase_of(channel) == CLOSED and channel.name not in self._sources
        return self.is_mirrored(channel.name)

    def is_mirrored(self, name: str) -> bool:
        """Return whether a configured mirror pattern matches the channel.

        Channels that have a `source` entry, those that store source positions, and outboxes are never mirrored.
        """
        if name in self._sources or name.startswith((POSITION_CHANNEL_PREFIX, OUTBOX_PREFIX)):
            return False
        return self._patterns.entry_of(name) is not None

    def _initial_binding(self, name: str, first_seq: int, *, is_new: bool) -> Binding:
        state = self.port.state
        may_have_past = self.port.options.store == "MEMORY" or state.restored_ns or self._shared.has_deleted_channels
        is_first = not may_have_past or remains_of(values_of(state, name)).is_first
        return Binding(origin=1 if is_new else first_seq, is_new=is_new, is_first=is_first)

    def _new_mirror(self, channel: Channel, stream: str = "") -> Mirror:
        name, subject = channel.name, self._options.prefix + channel.name
        is_new = channel.channel_id >= self._first_new_id and name not in self.port.state.homes
        initial = self._initial_binding(name, self.port.first_unexpired(channel), is_new=is_new)
        cluster = self.port.options.cluster_id
        stream = stream or self._stream_names.get(name, "")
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

    def _connected(self) -> None:
        self._shared.connection_number += 1
        runners = (*self._all_sources(), *self._by_name.values())
        self.port.shell.schedule_in_slices(map(methodcaller("check_soon"), runners))

    # ---- a mirror is a consumer of its channel (O727)

    def creating(self, name: str, channel_id: int) -> None:
        if self.is_mirrored(name):
            binding = self._initial_binding(name, 1, is_new=True)
            self.port.propose(SetExtensionState(channel_id, BINDING_KEY, binding.encode()))

    def _view(self, channel: Channel) -> Mirror | None:
        """Return the channel's running mirror, or an unstarted one to read its stored state; None if not mirrored."""
        if not self._has_mirror(channel):
            return None
        return self._by_channel.get(channel.channel_id) or self._new_mirror(channel)

    def uncopied(self, channel: Channel) -> Uncopied:
        if (mirror := self._view(channel)) is not None:
            return Uncopied(mirror.stream, mirror.first_uncopied)
        stream = self._stream_of(channel)
        return uncopied_behind_source(channel, stream) if stream else Uncopied()

    def finished_to(self, channel: Channel, mark: MoveMark) -> int:
        if self._stream_of(channel) != mark.stream:
            return 0
        finished_to = self.visits.progress(channel, mark).finished_to
        if (crossing := open_crossing(channel, mark.stream)) and self._source(channel.name):
            return max(finished_to, copied_in_crossing(channel, mark, binding_of(channel) or Binding(), crossing))
        return finished_to

    def moved_hold(self, channel: Channel, mark: MoveMark) -> MovedHold:
        if self._stream_of(channel) != mark.stream:
            return super().moved_hold(channel, mark)
        return self.visits.progress(channel, mark).hold

    def stream_warning(self, channel: Channel) -> str:
        return ". ".join(filter(None, (self.visits.warning(channel), self.moved_consumers.warning(channel))))

    async def apply_limits(self, is_changed: Callable[[str], bool]) -> None:
        for channel in tuple(self.port.state.channels.values()):
            await asyncio.sleep(0)
            if not (self._shared.serves(channel) and is_changed(channel.name) and self._stream_of(channel)):
                continue
            stream = self._stream_of(channel)
            try:
                info = await if_found(self._shared.keep_limits(channel, stream), STREAM_NOT_FOUND)
                require_all_online(info)
            except JetStreamError as error:
                raise JetStreamError(f'stream "{stream}": {error}') from error
            self.visits.request(channel)

    def consumer_problem(self, durable_id: int) -> ConsumerProblem | None:
        return self.moved_consumers.problem(durable_id)

    def consumer_lag(self, durable_id: int) -> int | None:
        return self.moved_consumers.lag(durable_id)

    def _stream_of(self, channel: Channel) -> str:
        """Return the stream of the channel's source or mirror, or "" if it has neither."""
        if copy := self._source(channel.name) or self._view(channel):
            return copy.stream
        is_source_pending = is_switched(channel)
        return (binding_of(channel) or Binding()).stream if is_source_pending else ""

    def is_behind(self, channel: Channel) -> bool:
        mirror = self._view(channel)
        return bool(mirror and channel.last_seq and (mirror.is_in_doubt or mirror.first_uncopied <= channel.last_seq))

    def drain(self, channel: Channel, last_seq: int, done: Callable[[], None]) -> None:
        async def wait() -> None:
            with suppress(RequestError):
                await briefly(self.mirror_of(channel).wait_for_sequence(last_seq, is_patient=False), DRAIN_TIMEOUT_S)
            done()

        if last_seq and self.is_mirrored(channel.name):
            self.port.shell.start(wait, f'Deleting channel "{channel.name}"', retry_s=None)
        else:
            done()

    def deleting(self, channel: Channel, last_seq: int) -> None:
        name, state, record = channel.name, self.port.state, b""
        self.visits.forget(channel)
        self.switches.stop_source(name)  # a switched channel is deleted only after it has moved
        if (mirror := self._view(channel)) is None:
            super().deleting(channel, last_seq)
            return
        self._deleted.pop(name, None)
        if mirror.is_served or state.stale.get(name):  # otherwise another cluster group has the messages and records
            remains = mirror.remains(last_seq)
            record = remains.SerializeToString() if remains.lost or remains.end or remains.copied else b""
            if record:
                self._deleted[name] = _Deleted(name, remains, self.jetstream)
        if record != channel.extension_state.get(REMAINS_KEY, b""):
            self.port.propose(SetExtensionState(channel.channel_id, REMAINS_KEY, record))

    # ---- a channel moves only to a cluster group that has the same stream (O798)

    def settings_of(self, name: str) -> list[str]:
        domain = f'jetstream domain "{self._options.domain}"'
        if name in self._sources:
            return [self.port.feeds[name].setting, domain]
        if not self.is_mirrored(name):
            channel = self.port.state.channels.get(name)
            return [domain] if channel is not None and is_switched(channel) else []
        stream = self._stream_names.get(name)
        naming = f'jetstream streams "{name}={stream}"' if stream else f'the default stream name for "{name}"'
        return [f'jetstream mirror "{name}"', naming, f'jetstream prefix "{self._options.prefix}"', domain]

    async def identity_of(self, name: str) -> str:
        copy = self._source(name) or self._view(self.port.admin.channel(name))
        if isinstance(copy, Mirror) and not await self._identify(copy.stream):  # it could be created during the move
            await (copy := self.mirror_of(copy.channel)).wait_for_sequence(0, is_patient=False)
        return await self._identify(copy.stream) if copy else ""

    async def mismatch(self, name: str, settings: Sequence[str], identity: str) -> str:
        # One JetStream can be reached with different domains, which is the last setting.
        if (lacking := await super().mismatch(name, settings[:-1] if identity else settings, "")) or not identity:
            return lacking
        try:
            own = await self._identify(identity.partition('"')[2].rpartition('"')[0])
        except JetStreamError as error:
            return f"cannot check that it has the {identity}: {error}"
        return "" if own == identity else f"uses another JetStream, which lacks the {identity}: check jetstream.url"

    async def _identify(self, stream: str) -> str:
        """Return a stream's name and creation time, by which a channel move checks that both sides use one stream.

        The result is "" if the stream does not exist. It is not cached, as a NATS restart can change creation times.
        """
        try:
            async with asyncio.timeout(IDENTITY_TIMEOUT_S):
                info = await info_of(self.jetstream, stream)
        except TimeoutError as error:
            raise JetStreamError(f"JetStream did not respond within {IDENTITY_TIMEOUT_S:.0f} s") from error
        return f'stream "{stream}" created at {info["created"]}' if info else ""
