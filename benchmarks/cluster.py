"""Runs three nodes on one machine and one NATS server, and tracks the leader and each node's applied index.

Every node keeps its directories on disk (FILE) and fsyncs before it acknowledges, which is the default.
"""

import re
import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Final

import lmdb

from store.errors import CorruptionError
from store.files.directory import STORE_DIRECTORY
from store.lmdb import layout, records
from tests.support.cluster.leadership import BECAME_TEXT
from tests.support.network.nats_process import NatsProcess
from tests.support.servers import three_nodes

CLUSTER_ID: Final = "three"
NODE_NAMES: Final = ("a", "b", "c")

OPENED_TEXT: Final = "Message store is"
"""O208: a follower prints no later line of its start (O424)."""

LEADER_TIMEOUT_S: Final = 60.0
CAUGHT_UP_TIMEOUT_S: Final = 600.0

_STAMP: Final = re.compile(r"\[\d+\] (\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{6}) ")
"""O190: local time."""


class ThreeNodes(three_nodes.ThreeNodes):
    """The nodes by name, or one only. Use as a context manager: all are started, and there is a leader."""

    def __init__(
        self,
        nats: NatsProcess,
        directory: Path,
        *,
        cluster_id: str = CLUSTER_ID,
        options: Sequence[str] = (),
        command: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        names: Sequence[str] = NODE_NAMES,
    ) -> None:
        super().__init__(names, cluster_id=cluster_id, options=options, nats=nats, directory=directory / "nodes")
        for node in self.nodes.values():
            node.command, node.environment = tuple(command), environment

    def start(self) -> None:
        """Start all nodes, and wait until there is a leader and every store is open."""
        super().start()
        for node in self.nodes.values():
            node.wait_for_log(OPENED_TEXT)

    # ---- who leads

    def leader(self, *, other_than: str = "") -> str:
        """Wait for a leader other than the given node, and return its name. Raises WaitError."""
        return self.wait_leader(other_than=self.nodes.get(other_than), timeout_s=LEADER_TIMEOUT_S).name

    def leads_since_s(self, name: str) -> float:
        """The monotonic time in seconds at which this node last began its promotion actions, according to its log."""
        return last_logged_s(self.nodes[name].log, BECAME_TEXT)

    # ---- what they have stored

    def durable_index(self, name: str) -> int:
        """Index of the last log entry that is in this node's store on disk; a node that runs may have applied more."""
        return durable_index(self.nodes[name].directory / STORE_DIRECTORY)

    def wait_caught_up(self, name: str, index: int) -> None:
        """Waits until this node's store has entry `index` on disk; raises WaitError."""
        self.wait_until(
            lambda: self.durable_index(name) >= index, f"entry {index} on node {name}", timeout_s=CAUGHT_UP_TIMEOUT_S
        )


def durable_index(directory: Path) -> int:
    """Index of the last entry in the store below `directory`; 0 when there is none, or while it is being replaced.

    Another process may have it open: LMDB's lock file keeps a reader's pages from being reused.
    """
    try:
        with lmdb.open(str(directory), readonly=True, create=False, max_dbs=len(layout.DATABASES)) as handle:
            meta = handle.open_db(layout.META, create=False)
            with handle.begin(db=meta) as transaction:
                record = transaction.get(layout.APPLIED_KEY)
        return 0 if record is None else records.decode_applied(records.unseal(layout.APPLIED_KEY, record, "store"))[0]
    except lmdb.Error, OSError, CorruptionError:
        return 0


def last_logged_s(log: str, text: str) -> float:
    """When the last line with `text` was written, seconds of the monotonic clock."""
    line = next(line for line in reversed(log.splitlines()) if text in line)
    stamp = _STAMP.match(line)
    assert stamp is not None, line
    moment = datetime.strptime(stamp.group(1), "%Y/%m/%d %H:%M:%S.%f").astimezone()
    return moment.timestamp() - (time.time() - time.monotonic())
