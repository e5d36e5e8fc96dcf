"""Values about replication that the server and `stan-admin` share. Pure."""

from dataclasses import dataclass
from typing import Final

NO_LEADER: Final = "no leader is known"
"""The reason why a node that is not in contact with a leader is not ready."""


@dataclass(frozen=True)
class SnapshotSpace:
    """The estimated size of a snapshot of a node's store, and the free disk space that the snapshot may use."""

    size_bytes: int
    room_bytes: int
