"""Records why a node's store cannot apply entries until it has been replaced with a snapshot. Pure.

| reason | state | it ends with |
|---|---|---|
| Neither the store nor the log has some entries. | `missing_up_to` is above the last applied index | a snapshot |
| The store is damaged (O912). | `missing_up_to` is the last applied index | a snapshot, or `RaftNode.keep_store` |
| A copy of the leader's messages is unfinished. | `is_incomplete` | a snapshot |
"""

import math
from typing import Final

lazy from raft.snapshot.exchange import CatchUpCopier

LEADER_WRITE_S: Final = 0.5
"""The time in which a leader's store usually writes an entry. A snapshot that is requested sooner would be too old."""


class SnapshotNeed:
    """Whether a node needs a snapshot. While it does, it applies nothing and does not stand for election."""

    def __init__(self, missing_up_to: int, copier: CatchUpCopier | None) -> None:
        self._copier = copier
        self.missing_up_to = missing_up_to
        """The index that a snapshot must reach, or 0 if the store is intact and the log continues from it."""
        self.is_incomplete = False
        """Whether the store holds an unfinished copy of the leader's messages, as of the last `read_is_incomplete`."""
        self.fetch_after_s = -math.inf
        """The clock time before which the node requests no snapshot unless the leader offers one."""

    @property
    def declines_entries(self) -> bool:
        """Whether this node must accept no new entries.

        A node with an unfinished copy cannot be elected, so its log must not grow longer than the logs of those that
        can. The exception is a node that has lost only its store: its log is current, and the quorum may need it.
        """
        return self.is_incomplete and not self.missing_up_to

    def read_is_incomplete(self) -> None:
        self.is_incomplete = self._copier is not None and self._copier.is_incomplete

    def store_damaged(self, last_applied: int, now_s: float) -> None:
        """Require a snapshot that contains all that the damaged store has applied, unless one is needed already."""
        if not (self.missing_up_to or self.is_incomplete):
            self.missing_up_to = last_applied
            self.fetch_after_s = now_s + LEADER_WRITE_S

    def store_usable(self) -> None:
        """Record that a snapshot has replaced the store, or that a damaged store is kept."""
        self.missing_up_to = 0
