"""Locates the Raft log and the last snapshot of a clustered node of the original Go server. Nothing is modified."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from server.errors import DataError
from store.migrate.original_pb2 import ServerInfo
from store.migrate.raft_log import VOTER, LogEnd

RAFT_FILE: Final = "raft.log"
META_FILE: Final = "meta.json"
STATE_FILE: Final = "state.bin"
UNFINISHED_SUFFIX: Final = ".tmp"
"""The suffix of a snapshot that was still being written or received. The original Go server also ignores such
snapshots."""


@dataclass(frozen=True, slots=True)
class RaftFiles:
    """The paths of the Raft log and the last snapshot of one node of the original Go server."""

    log: Path
    snapshot: Path | None
    snapshot_end: LogEnd
    """The term and index of the last entry that the snapshot includes."""


def find_raft_files(place: str, info: ServerInfo, log_path: Path | None) -> RaftFiles:
    """Locate the Raft files of the clustered server `info`, whose store is in `place`. Raises DataError."""
    directory = None if log_path is None else log_path / info.cluster_id
    if directory is None or not (directory / RAFT_FILE).is_file():
        raise DataError(
            f'"{place}" belongs to the clustered node "{info.node_id}": its subscriptions are in its replication log.'
            " Specify the node's -cluster_log_path"
            f"{'' if directory is None else f'; there is no {directory / RAFT_FILE}'}"
        )
    found = [
        (_snapshot_end(path), path.with_name(STATE_FILE))
        for path in directory.glob(f"snapshots/*/{META_FILE}")
        if path.parent.suffix != UNFINISHED_SUFFIX
    ]
    end, snapshot = max(found, default=(LogEnd(), None))
    return RaftFiles(directory / RAFT_FILE, snapshot, end)


def _snapshot_end(path: Path) -> LogEnd:
    """Return the last entry that a snapshot includes, read from its metadata file `path`. Raises DataError."""
    try:
        meta = json.loads(path.read_bytes())
        servers = meta["Configuration"]["Servers"] or ()
        voters = tuple(one["ID"] for one in servers if one["Suffrage"] == VOTER)
        return LogEnd(int(meta["Term"]), int(meta["Index"]), voters)
    except (ValueError, KeyError, TypeError) as error:
        raise DataError(f'"{path}" is not a valid Raft snapshot metadata file: {error}') from error
