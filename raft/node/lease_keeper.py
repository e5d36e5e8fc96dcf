"""Watches the leader's lease with a timer, and reports when it lapses and when it is renewed (B401).

The *lease* is the time during which no other node can have been elected (`raft.consensus.lease`). A leader with a valid
lease is *confirmed*. Without one it is *suspended*: it keeps its role, but must send nothing to clients.
"""

import logging
import math
from typing import Final

from raft.consensus.replica import Replica
from raft.engine import Timing

from .events import NodeEvents
from .wakeup import CallScheduler, Wakeup

logger = logging.getLogger(__name__)

RENEWAL_THRESHOLD: Final = 0.95
"""A follower's response renews the leader's lease only if less than this fraction of the lease remains.

This avoids recomputing the lease for each of thousands of responses per second.
"""


class LeaseKeeper:
    """Tracks the lease whenever this node is the leader. One object serves all terms."""

    def __init__(self, replica: Replica, loop: CallScheduler, timing: Timing, events: NodeEvents) -> None:
        self._replica = replica
        self._loop = loop
        self._renewal_threshold_s = RENEWAL_THRESHOLD * timing.lease_s
        self._round_trip_max_s = timing.round_trip_max_s
        self._events = events
        self._wakeup = Wakeup(loop, self.update)
        self._is_serving = False
        self._is_revoked = False
        self._until_s = -math.inf
        """The clock time at which the lease expires. It is infinite for the only member of a cluster."""
        self.is_suspended = False

    @property
    def excessive_round_trip_s(self) -> float:
        """The time in which a quorum responds if that is too long to keep the lease, and otherwise 0."""
        round_trip_s = self._replica.voters.round_trip_s
        return round_trip_s if round_trip_s > self._round_trip_max_s else 0.0

    def is_confirmed(self) -> bool:
        """Return whether the lease is valid now. This reads the clock, because the timer may fire late."""
        return not self.is_suspended and self._loop.time() < self._until_s

    def begin(self) -> None:
        """Start tracking a new leader's lease. Announce the leadership next, then call `update` to start the timer."""
        self._is_serving = True
        self._until_s = self._replica.lease_until_s

    def end(self) -> None:
        self._is_serving = False
        self._is_revoked = False
        self.is_suspended = False
        self._until_s = -math.inf
        self._wakeup.set(None)

    def revoke(self) -> None:
        """Void the lease for the rest of this leadership, because another member has been asked to take over."""
        self._is_revoked = True
        self.update()

    def answered(self) -> None:
        """Handle a follower's response by recomputing the leader's lease, if it has lapsed or is due for renewal."""
        if self.is_suspended or self._until_s - self._loop.time() < self._renewal_threshold_s:
            self.update()

    def update(self) -> None:
        """Recompute the lease's expiry and set the timer. Notify the server if it has just lapsed or been renewed."""
        if not self._is_serving:
            return

        self._until_s = -math.inf if self._is_revoked else self._replica.lease_until_s
        is_confirmed = self._loop.time() < self._until_s
        will_expire = is_confirmed and self._until_s != math.inf
        self._wakeup.set(self._until_s if will_expire else None)

        was_confirmed = not self.is_suspended
        if is_confirmed == was_confirmed:
            return
        self.is_suspended = not is_confirmed
        if self._is_revoked:  # a planned transfer needs no warning
            self._events.on_suspended()
        elif self.is_suspended:
            logger.warning("no majority confirms this leader: not serving clients until quorum is restored")
            if round_trip_s := self.excessive_round_trip_s:
                logger.warning(
                    "a round trip to a quorum takes %.2f s: raise raft_lease_timeout on all nodes", round_trip_s
                )
            self._events.on_suspended()
        else:
            logger.info("a majority confirms this leader again: resuming service to clients")
            self._events.on_resumed()
