"""Tracks whether a node keeps up with its cluster, which is what readiness depends on (O648). Pure.

A node is *in sync* if it holds everything that the cluster had committed a few election timeouts ago. The measure is
time, because a number of entries says nothing about their size or about a snapshot. The same rule covers a node that
has just started, is partitioned, or has a stalled or full disk. A busy follower stays in sync although it never holds
the newest entry, and so does every node during an election.

The node samples the leader's commit index as a *target*. Once its last fsynced and applied entry (`held_index`) reaches
the target, the node is up to date as of the time of that sample.
"""

import math
from dataclasses import dataclass
from typing import Final

LAG_MAX_TIMEOUTS: Final = 5
"""A node is in sync while it lags by at most this many maximum election timeouts, enough for repeated elections."""


@dataclass(slots=True)
class LagTracker:
    """Measures how far a node lags behind its leader, in time."""

    up_to_date_s: float = -math.inf
    """The latest clock time for which the node is known to hold everything that was committed by then."""
    _target_index: float = math.inf
    """The commit index that the node has yet to reach, or infinity if there is no sample."""
    _target_s: float = -math.inf
    """The clock time at which the current target was sampled."""

    def sample(self, commit_index: int, held_index: int, now: float) -> None:
        """Record the leader's commit index as the next target, unless the node has yet to reach the previous one."""
        if held_index >= self._target_index or self._target_index == math.inf:
            self.up_to_date_s = self.up_to_date_as_of(held_index)
            self._target_index = commit_index
            self._target_s = now

    def drop_target_above(self, commit_index: int) -> None:
        """Forget a target that the cluster has lost, because a quorum's disks were reverted.

        An idle cluster would never reach it again. `commit_index` must be that of a leader which has committed an entry
        of its own term, because until then a new leader's commit index may be outdated.
        """
        if self._target_index > commit_index:
            self._target_index = math.inf

    def up_to_date_as_of(self, held_index: int) -> float:
        """Return the latest clock time for which the node holds everything that was committed by then."""
        if held_index >= self._target_index:
            return max(self.up_to_date_s, self._target_s)
        return self.up_to_date_s
