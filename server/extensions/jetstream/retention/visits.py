"""Visits the streams of the channels that have changed or hold jobs, so that an idle channel costs nothing.

A *visit* reads the consumers of the channel's moved durables, and then the stream. From that it decides which jobs are
finished (`job_release.py`), and purges the stream (`purging.py`).
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from server.broker.loading import read_loaded
from server.config.models.channel_limits import EffectiveLimits
from server.errors import ServerError
from server.extensions.jetstream.client.api import stream_info
from server.extensions.jetstream.consumers.watch import MovedConsumers
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.records.alignment import Alignment
from server.extensions.jetstream.retention.job_release import (
    RELEASED_KEY,
    UNKNOWN,
    JobProgress,
    StreamReading,
    encode_released,
    progress_after,
    released_to,
)
from server.extensions.jetstream.retention.purge_rules import PARTS
from server.extensions.jetstream.retention.purging import purge_if_due
from store.entries.operations import MoveMark, SetExtensionState
from store.errors import StoreError
from store.machine.state import Channel

logger = logging.getLogger(__name__)

PAUSE_MIN_S: Final = 0.005
PAUSE_MAX_S: Final = 1.0


@dataclass(slots=True)
class _Visited:
    """The schedule of one channel, and the results of its last visit."""

    has_task: bool = False
    is_due: bool = False
    hurried: asyncio.Event = field(default_factory=asyncio.Event)
    turnover: int = 0
    progress: dict[MoveMark, JobProgress] = field(default_factory=dict)
    """The progress of each moved durable, if the channel is a work queue."""
    warning: str = ""

    def held(self, channel: Channel) -> int:
        finished_to = min((one.finished_to for one in self.progress.values()), default=channel.last_seq)
        return min(channel.last_seq - finished_to, channel.count)


class Visits:
    """`align` returns None while a channel's mirror or source does not know its place in the stream."""

    def __init__(self, shared: Shared, align: Callable[[Channel], Alignment | None], moved: MovedConsumers) -> None:
        self._shared = shared
        self._port = shared.port
        self._align = align
        self._moved = moved
        self._by_channel: dict[int, _Visited] = {}

    def _of(self, channel: Channel) -> _Visited:
        if channel.channel_id not in self._by_channel:
            self._by_channel[channel.channel_id] = _Visited()
        return self._by_channel[channel.channel_id]

    def forget(self, channel: Channel) -> None:
        self._by_channel.pop(channel.channel_id, None)

    def warning(self, channel: Channel) -> str:
        visited = self._by_channel.get(channel.channel_id)
        return "" if visited is None else visited.warning

    def progress(self, channel: Channel, mark: MoveMark) -> JobProgress:
        """Return what the last visit has found for a work queue's moved durable. A new mark causes a visit."""
        known = self._of(channel).progress.get(mark)
        if known is None:
            self.request(channel)
        return known or UNKNOWN

    def note(self, channel: Channel) -> None:
        """Note that a channel may have changed. Hurry if held jobs fill half its queue, as it may soon refuse."""
        visited, limits = self._of(channel), self._port.limits_of(channel.name)
        changes = _turnover(channel) - visited.turnover
        if not changes:
            return
        capacity = _capacity(channel, limits)
        is_first = not visited.turnover  # the stream may have the messages of a deleted channel with this name
        if is_first or PARTS * changes >= capacity or 2 * visited.held(channel) >= capacity:
            self.request(channel, is_urgent=True)
        # A stream that refuses publishes can be full long before its channel, because it counts the headers too.
        elif visited.progress or (limits.refuse_when_full and channel.name in self._port.feeds):
            self.request(channel)

    def request(self, channel: Channel, *, is_urgent: bool = False) -> None:
        """Schedule a visit within a second. An urgent one starts at once, and the pauses then grow back gradually."""
        visited = self._of(channel)
        visited.is_due = True
        if is_urgent:
            visited.hurried.set()
        if not visited.has_task:
            visited.has_task = True
            name = f'Visiting the stream of channel "{channel.name}"'
            self._port.shell.start(partial(self._run, channel, visited), name, retry_s=PAUSE_MAX_S)

    async def _run(self, channel: Channel, visited: _Visited) -> None:
        pause_s = PAUSE_MAX_S
        visited.is_due = True  # also if the task is restarted
        while visited.is_due and self._shared.serves(channel):
            pause_s = PAUSE_MIN_S if visited.hurried.is_set() else min(2 * pause_s, PAUSE_MAX_S)
            visited.hurried.clear()
            visited.is_due = False
            async with self._shared.checking:
                await self._attempt(channel, visited)

            await asyncio.sleep(PAUSE_MIN_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s - PAUSE_MIN_S):
                    await visited.hurried.wait()
        visited.has_task = False
        if not self._shared.serves(channel):
            self.forget(channel)

    async def _attempt(self, channel: Channel, visited: _Visited) -> None:
        alignment = self._align(channel) if self._shared.serves(channel) else None
        if alignment is None:
            visited.is_due = True
            return
        try:
            warning = await self._visit(channel, alignment, visited)
        except (ServerError, StoreError) as error:
            warning = f"cannot release finished jobs or purge the stream: {error}"
        if warning:
            visited.is_due = True
            if warning != visited.warning:
                logger.warning('Stream "%s" of channel "%s": %s', alignment.stream, channel.name, warning)
        visited.warning = warning

    async def _visit(self, channel: Channel, alignment: Alignment, visited: _Visited) -> str:
        """Release jobs, purge, and schedule the next visit if one is needed. Return a warning or ""."""
        limits = self._port.limits_of(channel.name)
        capacity = _capacity(channel, limits)
        visited.turnover = _turnover(channel)
        # A mirrored channel that is no work queue has had each message, and promises no more than its limits.
        has_claims = limits.is_work_queue or alignment.position is not None
        marks = self._moved.marks_of(channel, alignment.stream) if has_claims else []
        reading = await self._read(channel, alignment, marks)
        if not self._shared.serves(channel):
            return ""

        held_before = visited.held(channel)
        known = {mark: visited.progress.get(mark, UNKNOWN) for mark in marks if limits.is_work_queue}
        visited.progress = {mark: progress_after(one, mark, reading, channel.first_seq) for mark, one in known.items()}
        self._save(channel, visited.progress)
        held = visited.held(channel)
        is_mirror_behind = PARTS * (channel.last_seq - alignment.last) >= capacity
        if held or is_mirror_behind:
            self.request(channel, is_urgent=held < held_before and 2 * held_before >= capacity)
        return await purge_if_due(self._shared, channel, reading, partial(self.request, channel))

    def _save(self, channel: Channel, progress: dict[MoveMark, JobProgress]) -> None:
        finished_to = min((one.finished_to for one in progress.values()), default=0)
        if finished_to > released_to(channel.extension_state, progress) and self._port.admin.is_open(channel):
            value = encode_released(progress, finished_to)
            self._port.propose(SetExtensionState(channel.channel_id, RELEASED_KEY, value))

    async def _read(self, channel: Channel, alignment: Alignment, marks: list[MoveMark]) -> StreamReading:
        port, moved = self._port, self._moved
        consumers = {mark: await moved.read(mark) for mark in marks}
        # The stream is read last, so that a job that it drops in between does not count as finished.
        stream = await stream_info(self._shared.jetstream, alignment.stream)
        for mark, consumer in consumers.items():
            if consumer is not None and moved.skipping_setting(channel, mark, consumer, stream):
                consumers[mark] = None

        restored_to = 0
        if consumers and port.state.restored_ns:
            search = partial(port.store.reads.first_message_at_or_after, channel, port.state.restored_ns + 1)
            restored_to = await read_loaded(port.shell, search) - 1
        return StreamReading(alignment, consumers, stream, restored_to, released_to(channel.extension_state, marks))


def _turnover(channel: Channel) -> int:
    """Return the number of messages that a channel has ever received, plus those that it has removed."""
    return channel.last_seq + channel.first_seq - 1


def _capacity(channel: Channel, limits: EffectiveLimits) -> float:
    """Estimate how many messages fit into a channel's limits, from the mean size of those that it has."""
    by_size = limits.max_bytes * channel.count / max(channel.counted_bytes, 1)
    by_count = limits.max_msgs if limits.is_work_queue else 0  # the stream of a plain channel enforces that itself
    return min(by_count or math.inf, by_size or math.inf)
