"""Changes a channel's *phase*, and runs what the phase demands of the leader (O1320).

`records/states.py` has the phases. A request commits only the first step. The rest follows from the replicated state,
so any leader continues it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from server.broker.channels import Feed
from server.broker.ingest.batches import Done
from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.jetstream.client.api import POLL_INTERVAL_S, RETRY_DELAYS_S
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.mirrors.mirror import Mirror
from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.position import POSITION_KEY
from server.extensions.jetstream.records.states import CLOSED, SOURCED, phase_after, phase_of
from server.extensions.jetstream.sources.source import Source
from server.extensions.port import BrokerPort
from store.machine.state import Channel, Refusal, Result

logger = logging.getLogger(__name__)

STALLED_POLL_S: Final = 0.25
"""Interval at which a closed channel is looked at while it moves, or while its mirror has an error, in seconds."""


class _SourceTask:
    """Runs the source of a switched channel, once `may_start` has returned."""

    def __init__(self, port: BrokerPort, source: Source, may_start: Callable[[], Awaitable[None]]) -> None:
        self.source = source
        self._may_start = may_start
        self.is_idle = asyncio.Event()
        """Set unless the source is running. A task that is cancelled before its first step never clears it."""
        self.is_idle.set()
        self.task = port.shell.start(self._run, f"Copying {source.describe()}", retry_s=RETRY_DELAYS_S[-1])

    async def _run(self) -> None:
        await self._may_start()
        self.is_idle.clear()
        try:
            await self.source.run()
        finally:
            self.is_idle.set()


class Switches:
    """The switched channels of one leadership."""

    def __init__(
        self,
        shared: Shared,
        new_source: Callable[[str, str], Source],
        mirror_ended: Callable[[str], Awaitable[None]],
        redirect: Callable[[Channel], None],
    ) -> None:
        """`redirect` starts or retires a channel's mirror to fit its phase, and then calls `follow`."""
        self._shared = shared
        self._port = shared.port
        self._new_source = new_source
        self._mirror_ended = mirror_ended
        self._redirect = redirect
        self._is_started = asyncio.Event()
        self._tasks: dict[str, _SourceTask] = {}
        """The sources that a phase demands, by channel name. Each has an entry in the port's `feeds`."""
        self._locks: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        """The locks by channel ID. One is held from reading a channel's phase until the next one is committed."""

    def start(self) -> None:
        """Let the tasks proceed, because the broker has recovered."""
        self._is_started.set()

    def source(self, name: str) -> Source | None:
        return self._tasks[name].source if name in self._tasks else None

    def sources(self) -> list[Source]:
        return [task.source for task in self._tasks.values()]

    def is_moving(self, channel: Channel) -> bool:
        """Return whether a channel move or a deletion prevents a change of the channel's phase."""
        is_here = self._shared.serves(channel) and self._port.admin.is_open(channel)
        return not is_here or channel.name in self._port.state.offered

    def require_here(self, channel: Channel) -> None:
        if self.is_moving(channel):
            raise ServerError(
                f"channel {quote(channel.name)} is moving to another cluster group, or is being deleted: "
                "run the command again when that has finished",
                Cause.TRANSIENT,
            )

    # ---- requests. They raise ServerError.

    async def close(self, channel: Channel) -> None:
        """Make the channel refuse publishes, unless it does already."""
        async with self._lock(channel):
            self.require_here(channel)
            if (phase := phase_after(channel, "move-publishers")) is not None:
                await self._set_phase(channel, phase)
                logger.info('Channel "%s" refuses publishes, because its publishers move to JetStream', channel.name)

    async def reopen(self, channel: Channel, *, may_stop_source: bool) -> bool:
        """Make the channel accept publishes. Return False instead if it has a source, and that may not be stopped."""
        async with self._lock(channel):
            self.require_here(channel)
            if phase_of(channel) == SOURCED and not may_stop_source:
                return False
            if (phase := phase_after(channel, "move-publishers --back")) is not None:
                # The new mirror continues after the source's last copy, so none may follow in the log.
                if (task := self._tasks.get(channel.name)) is not None:
                    task.task.cancel()
                    await task.is_idle.wait()
                await self._set_phase(channel, phase)
                logger.info('Channel "%s" accepts publishes again', channel.name)
        return True

    def _lock(self, channel: Channel) -> asyncio.Lock:
        return self._locks.setdefault(channel.channel_id, asyncio.Lock())

    async def _set_phase(self, channel: Channel, phase: bytes) -> None:
        def begin(done: Done) -> None:
            self._port.admin.set_publishers(channel, phase, partial(decided, done))

        def decided(done: Done, result: Result) -> None:
            # This precedes the first publish to a reopened channel. After a refusal, it restarts a stopped source.
            if not self._port.has_ended and self._shared.serves(channel):
                self._redirect(channel)
            done(result)

        if isinstance(result := await self._port.shell.wait(begin), Refusal):
            raise ServerError(result.text)

    # ---- what follows from a phase

    def follow(self, channel: Channel, mirror: Mirror | None) -> None:
        """Start what the phase demands of a channel that has no `source` entry. `mirror` is its running mirror."""
        self.stop_source(channel.name)
        if phase_of(channel) == SOURCED:
            self._start_source(channel)
        elif phase_of(channel) == CLOSED and mirror is not None:
            name = f'Moving the publishers of channel "{channel.name}"'
            self._port.shell.start(partial(self._hand_over, mirror), name, retry_s=RETRY_DELAYS_S[-1])

    async def _hand_over(self, mirror: Mirror) -> None:
        """Commit SOURCED once the mirror of a closed channel has written all that it can."""
        channel = mirror.channel
        await self._is_started.wait()
        mirror.hurry()
        while mirror.is_served and phase_of(channel) == CLOSED:
            async with self._lock(channel):
                phase = phase_after(channel, "mirror drained or blocked")
                if phase is not None and mirror.is_drained and not self.is_moving(channel):
                    mirror.save_checkpoint()
                    await self._set_phase(channel, phase)
                    logger.info('Stream "%s" is now the source of channel "%s"', mirror.stream, channel.name)
                    return
            is_stalled = self.is_moving(channel) or (mirror.state.error and not mirror.is_blocked)
            await asyncio.sleep(STALLED_POLL_S if is_stalled else POLL_INTERVAL_S)

    def _start_source(self, channel: Channel) -> None:
        name = channel.name
        stream = (binding_of(channel) or Binding()).stream

        async def may_start() -> None:
            await self._is_started.wait()
            await self._mirror_ended(name)  # the source reads the binding that the mirror leaves

        self._tasks[name] = _SourceTask(self._port, self._new_source(name, stream), may_start)
        self._port.feeds[name] = Feed(f'the source "{name}={stream}"', POSITION_KEY, refuses_publishes=True)

    def stop_source(self, name: str) -> None:
        """Stop the source that a phase has started for the channel `name`, if there is one."""
        if (task := self._tasks.pop(name, None)) is not None:
            task.task.cancel()
            del self._port.feeds[name]
