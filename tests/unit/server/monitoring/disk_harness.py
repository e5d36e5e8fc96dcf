"""A fake node whose channels grow in virtual time."""

import json
from collections import Counter
from typing import Any

from server.config.models.model import Options, StoreLimits
from server.monitoring.disk import report
from server.monitoring.disk.growth import ChannelGrowth
from server.monitoring.source import StorageLayout
from server.storage.space.footprint import DiskPurpose, Footprint
from store.entries.operations import NO_LIMITS
from store.files.volume import Volume
from store.machine.state import Channel, State
from tests.support.monitoring.source import MonitoringSource

MIB = 1024 * 1024
MESSAGE_BYTES = 1000
VOLUME = Volume(1024 * MIB, 564 * MIB)
"""A volume with 500 MiB beyond its reserve."""


class GrowingNode:
    """A node whose store takes two bytes for each byte of messages. Only the test removes messages."""

    def __init__(self, **limits: Any) -> None:
        self.state = State()
        options = Options(store="FILE", dir="data", limits=StoreLimits(**{"max_msgs": 0, "max_bytes": 0, **limits}))
        self.source = MonitoringSource(self.state, options)
        self.growth = ChannelGrowth(self.source.limits_of)
        self.growth.follow(self.state)
        self.now_s = 0

    def publish(self, name: str, count: int) -> None:
        if name not in self.state.channels:
            self.state.channels[name] = Channel(self.state.next_channel_id, name, NO_LIMITS)
            self.state.next_channel_id += 1
        self.state.channels[name].last_seq += count
        self.state.channels[name].total_bytes += count * MESSAGE_BYTES

    def remove(self, name: str, count: int) -> None:
        self.state.channels[name].first_seq += count
        self.state.channels[name].total_bytes -= count * MESSAGE_BYTES

    def run(self, intervals: int, **msgs_per_s: int) -> None:
        """Publish for some intervals of ten seconds, and take a sample after each."""
        for _ in range(intervals):
            for name, rate in msgs_per_s.items():
                self.publish(name, 10 * rate)
            self.now_s += 10
            list(self.growth.sample(self.now_s))

    def document(self, volume: Volume = VOLUME, *, streams: float | None = 0.0, free_pages: int = 0) -> dict[str, Any]:
        live = 2 * sum(channel.total_bytes for channel in self.state.channels.values())
        self.source.layout = StorageLayout(live_bytes=live)
        footprint = Footprint(
            volume, ["/data"], live + free_pages, Counter({DiskPurpose.JOURNAL: MIB, DiskPurpose.STREAMS: 0})
        )
        steps = report.build(self.source, [footprint], "", self.growth, streams)
        try:
            while True:
                next(steps)
        except StopIteration as stop:
            return dict(json.loads(json.dumps(stop.value)))

    def rates(self) -> dict[str, float | None]:
        return {row["name"]: row["growth_bytes_per_s"] for row in self.document()["channels"]}
