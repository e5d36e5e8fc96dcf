"""Builds the document of `/streaming/diskz` from the measured files and the channels' trends (O990-O992). Pure."""

import heapq
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any, Final

from raft.space import SpaceLevel
from server.monitoring.response import CHUNK_US, Fragment
from server.monitoring.source import MonitoringSource, StorageLayout
from server.storage.space.disk_watch import space_on
from server.storage.space.footprint import DiskPurpose, Footprint
from store.machine.state import Channel, State

from .forecast import Demand, Forecast, Outlook, SpaceLeft, ceiling, forecast, storage_cost
from .growth import ChannelGrowth

ROWS_MAX: Final = 1000
"""The most channels that the document lists."""

SLICE_CHANNELS: Final = 30
"""The number of channels whose rows are built in one time slice."""

STORE_NOTES: Final = {
    "MEMORY": "The messages are in the memory store, for which there is no forecast.",
    "SQL": "The messages are in the SQL database, whose disk this server cannot see: monitor it there."
    " Only the node's local files are listed.",
}
NOT_OPEN: Final = "This node's store is not open: it is an FT standby, or is starting or stopping."
NOT_MEASURED: Final = "The growth of the channels is not known until the node has been up to date for a few seconds."
STREAMS_GROW: Final = "JetStream's streams are growing. The forecast assumes that no limit stops them."
NO_SIZE: Final = "A volume does not report its size, so it has no forecast."

Document = dict[str, Any]


@dataclass(slots=True)
class _Channels:
    """The sums over all channels, and the rows of the fastest."""

    counted_bytes: int = 0
    encoded_bytes: int = 0
    demand: Demand = field(default_factory=Demand)
    fastest: list[tuple[float, int, int, Document]] = field(default_factory=list)
    """A heap of rows, each after its growth, its size and its negated channel ID."""


def build(
    source: MonitoringSource, footprints: list[Footprint], error: str, growth: ChannelGrowth, streams: float | None
) -> Generator[Fragment, None, Document]:
    """Return the document. `streams` is the growth of JetStream's streams in bytes per second, if it is known."""
    options, layout = source.options(), source.storage_layout()
    channels = list((source.state() or State()).channels.values())
    sums = yield from _add_up(source, channels, growth)
    volumes = []
    saved_bytes = 0
    if layout is not None:
        written_bytes = sums.encoded_bytes - layout.pending_bytes
        cost = storage_cost(layout.live_bytes, written_bytes, compresses=options.file.compress)
        if layout.live_bytes:  # a database has no pages here
            saved_bytes = max(written_bytes - layout.live_bytes, 0)
        for footprint in footprints:
            parts = _parts(footprint, layout, sums.encoded_bytes)
            demand = sums.demand.on_disk(cost) if growth.window_s else None
            volumes.append(_volume(footprint, parts, layout, demand, streams))
    notes = (
        NOT_OPEN if layout is None else STORE_NOTES.get(options.store),
        layout is not None and not growth.window_s and NOT_MEASURED,
        (streams or 0) > 0 and STREAMS_GROW,
        any(not footprint.volume.total_bytes for footprint in footprints) and NO_SIZE,
        error and f"Some files could not be measured: {error}.",
    )
    return {
        "cluster_id": options.cluster_id,
        "node_id": source.status().node_id,
        "cluster_group": options.cluster_group or "",
        "store": options.store,
        "notes": [note for note in notes if note],
        "window_s": round(growth.window_s) or None,
        "volumes": volumes,
        "streams_growth_bytes_per_s": _rounded(streams),
        "total_bytes": sums.counted_bytes,
        "compression_saved_bytes": saved_bytes,
        "total_channels": len(channels),
        "channels": [row for *_, row in sorted(sums.fastest, reverse=True)],
    }


def channel_row(source: MonitoringSource, channel: Channel, growth: ChannelGrowth, demand: Demand) -> Document:
    """Return the channel's entry in the document, and add its future growth to `demand`."""
    trend, size = growth.trend(channel), channel.counted_bytes
    rate = None if trend is None else trend.growth_bytes_per_s
    limit = stops_at = stops_in_s = None
    if trend is not None and rate is not None and trend.new_msgs_per_s:
        room, limit = ceiling(size, channel.count, trend, source.limits_of(channel.name))
        if size and room < trend.new_bytes_per_s / trend.new_msgs_per_s:  # not one more message fits
            rate, stops_at, stops_in_s = min(rate, 0.0), float(size), 0.0
        elif limit and rate > 0:
            stops_at, stops_in_s = size + room, room / rate
        else:
            limit = None
        encoded_share = channel.total_bytes / size if size else 1.0
        demand.add(rate * encoded_share, room * encoded_share)
    return {
        "name": channel.name,
        "bytes": size,
        "growth_bytes_per_s": None if rate is None else round(rate, 1),
        "limit": limit,
        "stops_at_bytes": _rounded(stops_at),
        "stops_in_s": _rounded(stops_in_s),
    }


def _add_up(
    source: MonitoringSource, channels: list[Channel], growth: ChannelGrowth
) -> Generator[Fragment, None, _Channels]:
    sums = _Channels()
    for number, channel in enumerate(channels, 1):
        row = channel_row(source, channel, growth, sums.demand)
        sums.counted_bytes += row["bytes"]
        sums.encoded_bytes += channel.total_bytes
        heapq.heappush(sums.fastest, (row["growth_bytes_per_s"] or 0, row["bytes"], -channel.channel_id, row))
        if number > ROWS_MAX:
            heapq.heappop(sums.fastest)
        if number % SLICE_CHANNELS == 0:
            yield Fragment("", CHUNK_US)
    return sums


def _parts(footprint: Footprint, layout: StorageLayout, encoded_bytes: int) -> dict[DiskPurpose, int]:
    """Return all parts. The file can be smaller than its content, if that is compressed or not yet written."""
    file_bytes = footprint.store_bytes or 0
    live = min(layout.live_bytes, file_bytes)
    messages = min(encoded_bytes, live)
    in_store = {
        DiskPurpose.MESSAGES: messages,
        DiskPurpose.STORE_OVERHEAD: live - messages,
        DiskPurpose.FREE_PAGES: file_bytes - live,
    }
    return {part: footprint.parts[part] for part in DiskPurpose} | in_store


def _volume(
    footprint: Footprint,
    parts: dict[DiskPurpose, int],
    layout: StorageLayout,
    demand: list[tuple[float, float]] | None,
    streams: float | None,
) -> Document:
    volume, free_pages, used = footprint.volume, parts[DiskPurpose.FREE_PAGES], sum(parts.values())
    space = space_on(volume, promised_bytes=0, reusable_bytes=free_pages, message_max_bytes=layout.message_max_bytes)
    has_store = footprint.store_bytes is not None
    has_reserve = has_store or DiskPurpose.JOURNAL in footprint.parts
    supply = SpaceLeft(volume.free_bytes, free_pages, space.reserve_bytes if has_reserve else 0, layout.is_compacted)
    demand = demand if has_store else []
    streams = streams if DiskPurpose.STREAMS in footprint.parts else 0.0
    level = space.level(SpaceLevel.LOW if layout.is_refusing else SpaceLevel.OK)
    if not volume.free_bytes or (has_reserve and level is not SpaceLevel.OK):
        future = Forecast(Outlook.FULL, full_in_s=0)
    elif demand is None or streams is None or not volume.total_bytes:
        future = Forecast(Outlook.UNKNOWN)
    else:
        future = forecast(supply, demand, streams)
    return {
        "directories": footprint.directories,
        "used_bytes": used,
        "parts": parts,
        "size_bytes": volume.total_bytes or None,
        "free_bytes": volume.free_bytes if volume.total_bytes else None,
        "reserve_bytes": supply.reserve_bytes if volume.total_bytes else None,
        "outlook": future.outlook,
        "growth_bytes_per_s": _rounded(future.growth_bytes_per_s),
        "full_in_s": _rounded(future.full_in_s),
        "stops_at_bytes": None if future.added_bytes is None else used + round(future.added_bytes),
    }


def _rounded(number: float | None) -> int | None:
    return None if number is None else round(number)
