"""Remembers the cluster's newest backup, also while the node that was backed up is down (O1455 to O1457).

Each node passes on what it knows in its reports, and keeps it in a file for its next start. The Raft log is not used,
because a new operation would need a feature level, and a nightly backup would then prevent a downgrade.
"""

import asyncio
from collections.abc import Iterable
from functools import partial

from server.config.units import SECOND_NS
from server.monitoring.source import MonitoringSource
from server.runtime.background import start_in_thread
from server.storage.directory.last_backup import read_cluster_backup, record_cluster_backup

from .backup_time import ClusterBackup, choose_backup
from .facts import NodeFacts


class BackupMemory:
    """What this node knows of its cluster's newest backup."""

    def __init__(self, source: MonitoringSource) -> None:
        self._source = source
        self.newest: ClusterBackup | None = None
        self._stored: ClusterBackup | None = None
        """The backup that was last read from the file, or written to it."""
        self._is_loaded = False

    def update(self, own: NodeFacts, peers: Iterable[NodeFacts]) -> None:
        """Choose the newest backup again, from what this node remembers and what the nodes report."""
        cluster = self._source.cluster_tag()
        if not cluster:
            return

        def has_same_data(peer: NodeFacts) -> bool:
            # After a restore, the nodes of the former cluster can still send reports, under the same IDs.
            if peer.is_diverged or not peer.is_member:
                return False
            return peer.newest_backup is not None and peer.newest_backup.cluster == cluster

        nodes = [own, *filter(has_same_data, peers)]
        recorded_s = {node.id: node.last_backup_s for node in nodes if node.last_backup_s}
        remembered = filter(None, (self.newest, *(node.newest_backup for node in nodes)))
        self.newest = choose_backup(cluster, recorded_s, remembered, self._source.now_ns() / SECOND_NS)

    def fields(self) -> dict[str, object]:
        """Return the fields of `/streaming/statusz`. The time is 0 only if it is certain that no backup is known."""
        if self.newest is not None:
            return {"newest_backup": self.newest.time_s, "newest_backup_node": self.newest.node or None}

        options = self._source.options()
        can_be_backed_up = options.store == "FILE"
        has_checked = bool(self._source.cluster_tag()) and (self._is_loaded or options.cluster is None)
        return {"newest_backup": 0 if can_be_backed_up and has_checked else None, "newest_backup_node": None}

    async def synchronize(self) -> None:
        """Read the file at the first call, and later write it if the newest backup has changed."""
        if self._is_loaded and self.newest in (None, self._stored):
            return
        layout = self._source.storage_layout()
        if layout is None or layout.journal is None:
            return

        if not self._is_loaded:
            fields = await asyncio.wrap_future(start_in_thread(partial(read_cluster_backup, layout.journal)))
            self._is_loaded = True
            if fields is not None:
                self._load(ClusterBackup(*fields))
        elif self.newest is not None and not self._source.status().damage:  # the directory may have been wiped
            backup = self.newest
            write = partial(record_cluster_backup, layout.journal, backup.cluster, backup.node, backup.time_s)
            if await asyncio.wrap_future(start_in_thread(write)):
                self._stored = backup

    def _load(self, stored: ClusterBackup) -> None:
        self._stored = stored
        remembered = filter(None, (self.newest, stored))
        self.newest = choose_backup(self._source.cluster_tag(), {}, remembered, self._source.now_ns() / SECOND_NS)
