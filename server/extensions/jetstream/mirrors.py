"""Starts and stops the JetStream mirrors (channel to stream) and sources (stream to channel) on the leader."""

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, Unpack

from server.config.channel_limits import ChannelLimits, EffectiveLimits, LimitRules
from server.errors import NatsUnavailableError, RequestError
from server.extensions.jetstream.api import RETRY_DELAYS_S, JetStream
from server.extensions.jetstream.idle_check import check_idle_mirrors
from server.extensions.jetstream.mirror import Mirror
from server.extensions.jetstream.position_channel import POSITION_CHANNEL_PREFIX
from server.extensions.jetstream.replicas import RETRY_S, Replicas
from server.extensions.jetstream.shared import Shared
from server.extensions.jetstream.source import Source
from server.extensions.jetstream.status import MirrorOrSource
from server.extensions.jetstream.streams import Destination, limit_former_mirror
from server.extensions.port import BrokerPort, Extension, Handlers
from server.nats.connection import ConnectOptions
from server.nats.link import Link
from server.protocol.subjects import OUTBOX_PREFIX
from store.machine.state import Channel

logger = logging.getLogger(__name__)

CONNECT_RETRY_S: Final = 5.0
"""Delay between attempts to make the bridge's first NATS connection, in seconds."""

NOT_MIRRORED: Final = EffectiveLimits(0, 0, 0, 0, 0)
MIRRORED: Final = ChannelLimits(max_msgs=1)


class JetStreamConnection:
    """The NATS connection to JetStream. It lives as long as the process, and each leadership uses it in turn."""

    def __init__(self, **dialling: Unpack[ConnectOptions]) -> None:
        self.link = Link(name="_NSS-jetstream", on_connected=self._connected, **dialling)
        self.observers: list[Callable[[], None]] = []
        """The functions to call each time the connection is established."""
        self._connecting: asyncio.Task[None] | None = None

    def _connected(self) -> None:
        for observer in self.observers:
            observer()

    def connect(self) -> None:
        """Start connecting to JetStream in the background. Channels are served without waiting for it."""
        self._connecting = asyncio.get_running_loop().create_task(self._connect())

    async def _connect(self) -> None:
        while True:
            try:
                await self.link.connect()
            except NatsUnavailableError as error:
                logger.error("JetStream is unreachable: %s", error)  # noqa: TRY400  a traceback adds nothing
                await asyncio.sleep(CONNECT_RETRY_S)
            else:
                return

    async def close(self) -> None:
        """Close the connection, or stop trying to establish it."""
        if self._connecting is not None:
            self._connecting.cancel()
        await self.link.close()


class Mirrors(Extension):
    """Runs the mirrors (channel to stream) and the sources (stream to channel) for one leadership."""

    def __init__(self, port: BrokerPort, connection: JetStreamConnection) -> None:
        self._port, self._connection = port, connection
        self._options = options = port.options.jetstream
        self._jetstream = JetStream(connection.link, options.domain)
        self._rules = LimitRules(NOT_MIRRORED, dict.fromkeys(options.mirror, MIRRORED))
        self._stream_names = options.stream_names()
        self._chosen_names = frozenset(self._stream_names.values())
        self._replicas = Replicas.of(port.options)
        self._shared = Shared(port, self._jetstream)
        self._first_new_id = port.store.state.next_channel_id
        """The ID of the first channel that is created during this leadership."""
        self._by_name: dict[str, Mirror] = {}
        """The newest mirror for each channel name."""
        self._by_channel: dict[int, Mirror | None] = {}
        """The mirror of each channel seen so far, keyed by channel ID. None if the channel is not mirrored."""
        self._sources = [
            Source(name, stream, port, self._jetstream, self._new_mirror) for name, stream in options.sources().items()
        ]
        port.feeds.update((source.name, source.feed) for source in self._sources)
        port.unexpiring.update(POSITION_CHANNEL_PREFIX + source.name for source in self._sources)
        port.requirements.append(self._settings_of)

    def _settings_of(self, name: str) -> list[str]:
        """Return the settings that decide whether the channel is copied, and to or from which stream."""
        domain = f'jetstream domain "{self._options.domain}"'
        if (feed := self._port.feeds.get(name)) is not None:
            return [feed.setting, domain]
        if not self._is_mirrored(name):
            return []
        stream = self._stream_names.get(name)
        naming = f'jetstream streams "{name}={stream}"' if stream else f'the default stream name for "{name}"'
        return [f'jetstream mirror "{name}"', naming, f'jetstream prefix "{self._options.prefix}"', domain]

    def start(self) -> Iterator[None]:
        """Start all configured sources. The mirrors of existing channels follow in the background."""
        port, observers = self._port, self._connection.observers
        port.observe(self._note)
        observers.append(self._connected)
        port.shell.at_end(partial(observers.remove, self._connected))
        port.shell.schedule_in_slices(map(self._note, tuple(port.store.state.channels_by_id)))
        idle_check = partial(check_idle_mirrors, self._shared, lambda: tuple(self._by_name.values()))
        port.shell.start(idle_check, "Checking the streams of idle mirrors", retry_s=RETRY_DELAYS_S[-1])
        port.shell.start(self._retry_replicas, "Adding replicas to streams", retry_s=RETRY_DELAYS_S[-1])
        for source in self._sources:
            label = f'Copying stream "{source.stream}" to channel "{source.name}"'
            port.shell.start(source.run, label, retry_s=RETRY_DELAYS_S[-1])
            limit = partial(limit_former_mirror, port, self._jetstream, source.name, source.stream)
            port.shell.start(limit, f'Limiting stream "{source.stream}"', retry_s=RETRY_DELAYS_S[-1])
            yield

    async def _retry_replicas(self) -> None:
        """Periodically check the streams that lack replicas, until JetStream refuses one again."""
        pending = self._replicas.pending
        while True:
            await asyncio.sleep(RETRY_S)
            for name in tuple(pending):
                if (mirror := self._by_name.get(name)) is None:
                    pending.pop(name, None)
                    continue
                await mirror.refresh()
                if name in pending:
                    pending[name] = pending.pop(name)  # the next round begins with another stream
                    break

    def _note(self, channel_id: int) -> None:
        """Wake the mirror of a channel that is new or has new messages, starting the mirror if necessary."""
        if channel_id not in self._by_channel:
            channel = self._port.store.state.channels_by_id.get(channel_id)
            if channel is None or not self._shared.serves(channel):  # an arriving channel is noted again when served
                return
            self._by_channel[channel_id] = self._start_mirror(channel) if self._is_mirrored(channel.name) else None
        if (mirror := self._by_channel[channel_id]) is not None:
            mirror.wake()

    def data_handlers(self) -> Handlers:
        from server.extensions.jetstream import commands  # noqa: PLC0415  its models slow the start

        return commands.handlers(self._port, self._jetstream, self.complete, self.mirrors_and_sources, self.mirror_of)

    async def complete(self) -> None:
        """Start the mirrors that are still missing: those of channels without messages, and of a new leader."""
        missing = self._port.store.state.channels_by_id.keys() - self._by_channel.keys()
        await self._port.shell.run_in_slices(map(self._note, missing))

    def mirrors_and_sources(self) -> list[MirrorOrSource]:
        """Return the running mirrors of existing channels, and the sources of the channels served here."""
        sources = (one for one in self._sources if one.is_served)
        return [*(one for one in self._by_channel.values() if one is not None and one.channel), *sources]

    def mirror_of(self, channel: Channel) -> Mirror:
        """Return the mirror of `channel`. Raises RequestError if it is not mirrored."""
        self._note(channel.channel_id)
        mirror = self._by_channel.get(channel.channel_id)
        if mirror is None and channel.name in self._options.sources():
            text = (
                f'channel "{channel.name}" has a source, so its sequences do not correspond to those of the stream: '
                "create the consumer with JetStream's tools, or go back to mirroring the channel first"
            )
            raise RequestError(text, field="channel", value=channel.name)
        if mirror is None:
            raise RequestError(f'channel "{channel.name}" is not mirrored', field="channel", value=channel.name)
        return mirror

    def _is_mirrored(self, name: str) -> bool:
        """Return whether a configured mirror pattern matches the channel.

        Channels that have a source, the channels that store source positions, and outboxes are never mirrored.
        """
        if name in self._options.sources() or name.startswith((POSITION_CHANNEL_PREFIX, OUTBOX_PREFIX)):
            return False
        return self._rules.limits_of(name).max_msgs > 0

    def _new_mirror(self, channel: Channel, stream: str, *, is_new: bool = False) -> Mirror:
        options, name = self._options, channel.name
        destination = Destination(name, options.prefix + name, self._replicas, stream, self._chosen_names)
        return Mirror(self._shared, channel, destination, is_new=is_new)

    def _start_mirror(self, channel: Channel) -> Mirror:
        port, name = self._port, channel.name
        is_new = channel.channel_id >= self._first_new_id and name not in port.store.state.homes
        previous = self._by_name.get(name)
        mirror = self._by_name[name] = self._new_mirror(channel, self._stream_names.get(name, ""), is_new=is_new)

        async def run() -> None:
            nonlocal previous
            if previous is not None:  # the deleted channel's last messages must not be mixed with this one's
                previous.check_soon()
                await previous.has_ended.wait()
                previous = None
            await mirror.run()
            del self._by_channel[channel.channel_id]
            if self._by_name[name] is mirror:
                del self._by_name[name]

        port.shell.start(run, f'Mirroring channel "{name}"', retry_s=RETRY_DELAYS_S[-1])
        return mirror

    def _connected(self) -> None:
        self._shared.connection_number += 1
        self._port.shell.schedule_in_slices(map(Mirror.check_soon, tuple(self._by_name.values())))
        for source in self._sources:
            source.connected()
