"""A node whose overview events can be requested one at a time."""

import json
from dataclasses import replace

from raft.engine import Role
from raft.node.statistics import NodeStatistics, PeerStatistics
from server.config.models.model import Options
from server.monitoring.console.statistics import Overview
from server.monitoring.source import DeliveryStatistics, StorageStatistics
from server.monitoring.status.view import StatusView
from tests.support.monitoring.source import CLUSTERED, NO_INTERNALS, MonitoringSource
from tests.unit.server.monitoring.page_harness import busy

DELIVERY = DeliveryStatistics(subscriptions=6, pending=9, delivered=0, redelivered=0, stalled=1, waiting=0)
STORAGE = StorageStatistics(
    durable_index=0,
    pending_bytes=0,
    file_bytes=0,
    map_bytes=0,
    disk_free_bytes=-1,
    is_disk_low=False,
    journal_first_index=1,
    journal_bytes=0,
    journal_sync_count=10,
    journal_sync_ns=10_000_000,
)
LEADER = NodeStatistics(
    role=Role.LEADER,
    term=3,
    leader_id="b",
    is_serving=True,
    is_suspended=False,
    members=("a", "b", "c"),
    last_index=20,
    durable_index=20,
    commit_index=18,
    last_applied=17,
    waiting_proposals=0,
    journal_bytes_in_memory=0,
    ticks=0,
    writes=0,
    peers=(PeerStatistics("a", True, 18, 19, 0), PeerStatistics("c", False, 5, 6, 0)),
)


class Node:
    """The leader of a cluster. Its clock advances only when the test advances it."""

    def __init__(self) -> None:
        self.machine = busy()
        self.source = MonitoringSource(self.machine.state, Options(cluster_id="orders"), CLUSTERED)
        self.source.rest = replace(NO_INTERNALS, delivery=DELIVERY, storage=STORAGE, raft=LEADER)
        self.now_ns = 0
        self.status = StatusView(self.source, lambda: self.now_ns)
        self.overview = Overview(self.source, self.status, lambda: self.now_ns)

    def event(self) -> dict:
        """Return the next event."""
        text = "".join(self.overview.chunks())
        assert "\n" not in text
        return json.loads(text)
