"""Selects the node whose data is imported from a cluster of the original Go server.

The node with the most recent Raft log is chosen, because it has all acknowledged data.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from server.errors import DataError
from server.storage.migrate.in_use import locked
from server.storage.migrate.raft_directory import find_raft_files
from server.storage.migrate.source import OriginalData, ReadOptions, log_end, opened, read_info


@contextmanager
def opened_latest(nodes: Sequence[tuple[Path, ReadOptions]]) -> Iterator[OriginalData]:
    """Open, for import, the data of whichever of the original Go server's `nodes` has the most recent Raft log.

    Raises DataError, StoreError, OSError.
    """
    compared: dict[str, str] = {}
    ends = []
    cluster_id = ""
    with ExitStack() as stack:  # hold all locks, so that no node can start during the import
        for directory, reading in nodes:
            info = read_info(directory, reading)
            if not info.node_id:
                raise DataError(f'"{directory}" does not belong to a clustered node: import it on its own')
            if info.node_id in compared:
                raise DataError(
                    f'"{compared[info.node_id]}" and "{directory}" both belong to node "{info.node_id}": '
                    "pass only one directory for each node"
                )
            cluster_id = cluster_id or info.cluster_id
            if info.cluster_id != cluster_id:
                raise DataError(f'"{directory}" belongs to cluster "{info.cluster_id}", the others to "{cluster_id}"')
            compared[info.node_id] = str(directory)
            raft_files = find_raft_files(str(directory), info, reading.log_path)
            stack.enter_context(locked(raft_files.log, raft_files.log.parent))
            end = log_end(raft_files)
            # In a tie, a node that was receiving a snapshot ranks lowest: its snapshot is newer than its log.
            ends.append((end.term, end.index, -raft_files.snapshot_end.index))
        latest = max(range(len(nodes)), key=ends.__getitem__)
        with opened(*nodes[latest]) as source:
            source.compared = compared
            yield source
