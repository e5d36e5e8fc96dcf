"""Starts and stops the JetStream mirrors (channel to stream) and sources (stream to channel) on the leader."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable, Iterator
from typing import Final, Unpack

from server.broker.ingest.batches import Batches
from server.broker.ingest.core import Core
from server.broker.ingest.live_channel import LiveChannel
from server.clock import monotonic_ns
from server.config.channel_limits import ChannelLimits, EffectiveLimits, LimitRules
from server.config.jetstream import JetStreamOptions
from server.errors import NatsUnavailableError, RequestError
from server.extensions.jetstream.api import JetStream, JetStreamError
from server.extensions.jetstream.consumers import Progress, create_consumer
from server.extensions.jetstream.mirror import Destination, Mirror
from server.extensions.jetstream.source import POSITION_CHANNEL_PREFIX, Source
from server.extensions.jetstream.status import MirrorOrSource
from server.extensions.port import BrokerPort, Extension, Handlers
from server.nats.connection import ConnectOptions
from server.nats.link import Link
from server.protocol.stan_pb2 import PubMsg
from server.runtime.time_slices import schedule_in_slices
from store.machine.state import Channel
from store.store import Store

logger = logging.getLogger(__name__)

SENDING_MAX: Final = 16
"""Maximum number of mirrors with messages in flight at the same time. Each has about 1 MiB in flight at most."""

CONNECT_RETRY_S: Final = 5.0
"""Delay between attempts to make the bridge's first NATS connection, in seconds."""

NOT_MIRRORED: Final = EffectiveLimits(0, 0, 0, 0, 0)
MIRRORED: Final = ChannelLimits(max_msgs=1)


class Mirrors(Extension):
    """Owns the JetStream connection, the mirrors (channel to stream) and the sources (stream to channel).

    It lives as long as the process, but copies messages only while this node is the leader.
    """

    def __init__(self, options: JetStreamOptions, **dialling: Unpack[ConnectOptions]) -> None:
        self._options = options
        self._link = Link(name="_NSS-jetstream", on_connected=self._connected, **dialling)
        self._jetstream = JetStream(self._link, options.domain)
        self._rules = LimitRules(NOT_MIRRORED, dict.fromkeys(options.mirror, MIRRORED))
        self._slots = asyncio.Semaphore(SENDING_MAX)
        self._store: Store | None = None
        self._limits_of: Callable[[str], EffectiveLimits] = lambda _name: NOT_MIRRORED
        self._by_channel: dict[int, Mirror | None] = {}
        """The mirror of each channel seen so far, keyed by channel ID. None if the channel is not mirrored."""
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._connecting: asyncio.Task[None] | None = None
        self._sources: list[Source] = []
        self._other_tasks: set[asyncio.Task[None]] = set()
        """The tasks that copy streams to channels or move durables, kept so that they are not garbage collected."""

    def connect(self) -> None:
        """Start connecting to JetStream in the background. Channels are served without waiting for it."""
        self._connecting = asyncio.get_running_loop().create_task(self._connect())

    async def _connect(self) -> None:
        while True:
            try:
                await self._link.connect()
            except NatsUnavailableError as error:
                logger.error("JetStream is unreachable: %s", error)  # noqa: TRY400  a traceback adds nothing
                await asyncio.sleep(CONNECT_RETRY_S)
            else:
                return

    async def close(self) -> None:
        """Stop all mirrors and sources, and close the connection to JetStream."""
        self.stop()
        if self._connecting is not None:
            self._connecting.cancel()
        await self._link.close()

    def attach(
        self, port: BrokerPort, core: Core, batches: Batches, storable: Callable[[PubMsg, str], LiveChannel]
    ) -> None:
        """Use the broker of a new leadership."""
        self._broker = port, core, batches, storable

    def start(self) -> Iterator[None]:
        """Start the mirrors of existing channels and all configured sources, because this node is now the leader."""
        port, core, batches, storable = self._broker
        self._store = store = port.store
        self._limits_of = port.limits_of
        port.observe(self.note)
        yield from self._note_in_steps(tuple(store.state.channels_by_id))
        for name, stream in self._options.sources().items():
            source = Source(name, stream, store, core, batches, storable, self._jetstream)
            self._sources.append(source)
            self._spawn(source.run())

    def stop(self) -> None:
        """Stop all mirrors and sources, because this node's leadership has ended."""
        self._store = None
        tasks, self._tasks, self._by_channel = (*self._other_tasks, *self._tasks.values()), {}, {}
        self._sources.clear()
        # Cancelling in time slices is safe: a mirror that runs a little longer writes only committed messages.
        schedule_in_slices(_cancel_in_steps(tasks), asyncio.get_running_loop(), monotonic_ns)

    def _note_in_steps(self, channel_ids: Iterable[int]) -> Iterator[None]:
        for channel_id in channel_ids:
            self.note(channel_id)
            yield

    def note(self, channel_id: int) -> None:
        """Wake the mirror of a channel that is new or has new messages, starting the mirror if necessary."""
        mirror = self._by_channel.get(channel_id, self)
        if mirror is self:
            mirror = self._by_channel[channel_id] = self._start_mirror(channel_id)
        if mirror is not None:
            assert isinstance(mirror, Mirror)
            mirror.wake()

    def data_handlers(self, port: BrokerPort) -> Handlers:
        """Return the handlers of the operator's requests for JetStream."""
        from server.extensions.jetstream.commands import handlers  # noqa: PLC0415  its models would slow every start

        return handlers(port, self)

    def mirrors_and_sources(self) -> list[MirrorOrSource]:
        """Return the running mirrors of existing channels, and all sources."""
        return [*(one for one in self._by_channel.values() if one is not None and one.channel), *self._sources]

    def stream_of(self, channel: Channel) -> str:
        """Return the name of the stream to which `channel` is mirrored. Raises RequestError if it is not mirrored."""
        return self._mirror(channel).destination.stream

    def move(self, channel: Channel, consumer: str, progress: Progress, done: Callable[[str], None]) -> None:
        """Migrate a durable subscription to JetStream, by creating a consumer on the stream that mirrors `channel`.

        The consumer resumes at `progress`, the durable's delivery position. `done` is called with an error message, or
        with "" on success.
        """
        mirror = self._mirror(channel)

        async def run() -> None:
            try:
                await mirror.wait_for_sequence(progress.last)
                await create_consumer(self._jetstream, mirror.destination.stream, consumer, progress)
            except (JetStreamError, NatsUnavailableError) as error:
                done(str(error))
            else:
                done("")

        self._spawn(run())

    def _spawn(self, work: Coroutine[object, object, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._other_tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: "asyncio.Task[None]") -> None:
        self._other_tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error(
                "copying a JetStream stream to a channel, or moving a durable to JetStream, failed", exc_info=error
            )

    def _mirror(self, channel: Channel) -> Mirror:
        mirror = self._by_channel.get(channel.channel_id)
        if mirror is None:
            raise RequestError(f'channel "{channel.name}" is not mirrored', field="channel", value=channel.name)
        return mirror

    def _is_mirrored(self, name: str) -> bool:
        """Return whether a configured mirror pattern matches the channel.

        Channels that have a source, and the channels that store source positions, are never mirrored.
        """
        if name in self._options.sources() or name.startswith(POSITION_CHANNEL_PREFIX):
            return False
        return self._rules.limits_of(name).max_msgs > 0

    def _start_mirror(self, channel_id: int) -> Mirror | None:
        if self._store is None:
            return None
        channel = self._store.state.channels_by_id.get(channel_id)
        if channel is None or not self._is_mirrored(channel.name):
            return None
        destination = Destination(
            channel.name.replace(".", "-"), self._options.prefix + channel.name, self._options.replicas
        )
        mirror = Mirror(
            channel_id, channel.name, destination, self._store, self._jetstream, self._slots, self._limits_of
        )
        self._tasks[channel_id] = task = asyncio.get_running_loop().create_task(mirror.run())
        task.add_done_callback(lambda done: self._mirror_ended(channel_id, done))
        return mirror

    def _mirror_ended(self, channel_id: int, task: "asyncio.Task[None]") -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("a JetStream mirror failed", exc_info=error)
        if self._tasks.get(channel_id) is task:
            del self._tasks[channel_id]
            self._by_channel.pop(channel_id, None)

    def _connected(self) -> None:
        for mirror in self._by_channel.values():
            if mirror is not None:
                mirror.wake()
        for source in self._sources:
            source.connected()


def _cancel_in_steps(tasks: Iterable["asyncio.Task[None]"]) -> Iterator[None]:
    for task in tasks:
        task.cancel()
        yield
