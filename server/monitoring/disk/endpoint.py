"""Serves `/streaming/diskz`, and takes the periodic samples that it needs (O990, O991).

The node's directories are measured only on request, by one thread at a time, so a volume that hangs blocks neither the
event loop nor a growing number of threads.
"""

import asyncio
import json
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Final

from server.config.units import SECOND_NS
from server.monitoring.endpoints.query import QueryError, read_query
from server.monitoring.node_status import LAG_MAX_ENTRIES
from server.monitoring.periodic import Periodic, run_in_slices
from server.monitoring.response import EndpointResponse, Fragments
from server.monitoring.source import MonitoringSource
from server.runtime.background import start_in_thread
from server.storage.space.footprint import DiskPurpose, Footprint, measure
from store.machine.state import State

from . import report
from .forecast import Demand
from .growth import ChannelGrowth, StreamGrowth

INTERVAL_S: Final = 10.0
FIRST_INTERVAL_S: Final = 2.0
"""The interval between the first samples. It then doubles up to `INTERVAL_S`."""

SAMPLING_SHARE: Final = 0.01
MEASURING_SHARE: Final = 0.1
"""The share of the time that frequent requests may spend on building documents. In between, they get the last one."""

CACHE_MIN_S: Final = 1.0
CACHE_MAX_S: Final = 60.0

WAIT_S: Final = 3.0
"""How long a request waits for a measurement. It is below the timeout of `stan-admin`."""

MEASURING: Final = "the disk is still being measured, try again"


class DiskEndpoint:
    """The disk use of one node."""

    def __init__(self, source: MonitoringSource, monotonic_ns: Callable[[], int]) -> None:
        self._source = source
        self._now_s: Callable[[], float] = lambda: monotonic_ns() / SECOND_NS
        self._channels = ChannelGrowth(source.limits_of)
        self._channels_lock = asyncio.Lock()
        self._streams = StreamGrowth()
        self._has_streams = True
        self._samplers = (
            Periodic("sampling of channel sizes", self.sample_channels),
            Periodic("sampling of stream sizes", self.sample_streams),
        )
        self._building: asyncio.Task[None] | None = None
        self._document: report.Document = {}
        self._built_s = self._expiry_s = float("-inf")

    def start(self) -> None:
        for sampler in self._samplers:
            sampler.start(FIRST_INTERVAL_S)

    async def stop(self) -> None:
        for sampler in self._samplers:
            await sampler.stop()
        if self._building is not None:
            self._building.cancel()
            await asyncio.wait((self._building,))

    async def respond(self, raw_query: str) -> EndpointResponse:
        """Return the response. Raises QueryError."""
        query = read_query(raw_query)
        if self._building is None or (self._building.done() and self._now_s() >= self._expiry_s):
            self._building = asyncio.create_task(self._build(), name="measuring of disk use")
        done, _ = await asyncio.wait((self._building,), timeout=WAIT_S)
        if not done:
            raise QueryError(HTTPStatus.SERVICE_UNAVAILABLE, MEASURING)
        done.pop().result()
        rows = await self._rows_of(query.channel) if query.channel else self._document["channels"][: query.limit]
        notes = self._document["notes"]
        if (age_s := self._now_s() - self._built_s) > INTERVAL_S:
            notes = [*notes, f"This was measured {age_s:.0f} seconds ago, because measuring is slow."]
        text = json.dumps(self._document | {"notes": notes, "channels": rows}, separators=(",", ":"))
        return EndpointResponse(HTTPStatus.OK, "application/json", [text])

    async def sample_channels(self) -> float:
        """Take a sample, and return the seconds until the next."""
        async with self._channels_lock:
            self._channels.follow(self._current_state())
            cost_s = await run_in_slices(self._channels.sample(self._now_s()))
        return _interval_s(self._channels.window_s, cost_s)

    async def sample_streams(self) -> float:
        """Take a sample if JetStream is running, and return the seconds until the next."""
        layout, start_s = self._source.storage_layout(), self._now_s()
        if layout is None:
            return FIRST_INTERVAL_S
        self._has_streams = layout.has_jetstream
        if not layout.has_jetstream:
            return INTERVAL_S
        footprints, _ = await _in_thread(partial(measure, None, None, layout.streams))
        self._streams.sample(start_s, sum(footprint.parts[DiskPurpose.STREAMS] for footprint in footprints))
        return min(_interval_s(self._streams.window_s, self._now_s() - start_s), 6 * INTERVAL_S)

    def _current_state(self) -> State | None:
        """Return the state, or None while the node is behind: it then grows at the speed of its catching up."""
        state, status = self._source.state(), self._source.status()
        is_behind = not status.is_in_sync or status.lag_entries > LAG_MAX_ENTRIES
        if state is None or state.is_incomplete or is_behind or not self._source.internals().is_caught_up:
            return None
        return state

    async def _rows_of(self, name: str) -> list[report.Document]:
        async with self._channels_lock:
            channel = (self._source.state() or State()).channels.get(name)
            return [] if channel is None else [report.channel_row(self._source, channel, self._channels, Demand())]

    async def _build(self) -> None:
        layout, start_s = self._source.storage_layout(), self._now_s()
        directories = (None, None, None) if layout is None else (layout.data, layout.journal, layout.streams)
        footprints, error = await _in_thread(partial(measure, *directories))

        def steps() -> Fragments:
            streams = self._streams.bytes_per_s if self._has_streams else 0.0
            self._document = yield from report.build(self._source, footprints, error, self._channels, streams)

        async with self._channels_lock:
            self._channels.follow(self._current_state())
            await run_in_slices(steps())
        self._built_s = self._now_s()
        cache_s = (self._built_s - start_s) / MEASURING_SHARE
        self._expiry_s = self._built_s + min(max(cache_s, CACHE_MIN_S), CACHE_MAX_S)


async def _in_thread(work: Callable[[], tuple[list[Footprint], str]]) -> tuple[list[Footprint], str]:
    """Run `work` in a daemon thread. The shield keeps a cancellation from the future that the thread completes."""
    return await asyncio.shield(asyncio.wrap_future(start_in_thread(work)))


def _interval_s(window_s: float, cost_s: float) -> float:
    return max(min(window_s, INTERVAL_S), FIRST_INTERVAL_S, cost_s / SAMPLING_SHARE)
