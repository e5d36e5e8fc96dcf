"""Computes the leader's lease: the time until which no other node can have been elected. Pure.

A member that has answered a message sent at time t grants no vote before t plus the minimum election timeout. Leader
stickiness guarantees this, even across a restart. The lease therefore ends a fixed time after the latest t for which a
quorum has answered. Because t is the time of sending, only the leader's clock is used (Raft dissertation, section
6.4.1; B401).

A lease must outlast a round trip. The leader therefore asks a follower that responds slowly to be *patient*, which
means to stretch its timeouts by `Timing.stretch`. The longer lease applies only to a response that confirms this. The
follower keeps that promise if it is later asked for less, and assumes after a restart that it has made one (O889).
"""

import math
from collections.abc import Iterable
from typing import NamedTuple

from raft.engine import Timing

from .sender import MemberProgress


class Voters(NamedTuple):
    """A leader's view of the other voters. If `is_member` is true, the leader itself counts towards the quorum."""

    progress: list[MemberProgress]
    majority: int
    is_member: bool

    def lease_until_s(self, timing: Timing) -> float:
        """Return the clock time at which the lease expires. A patient follower's response is valid for longer."""
        extra_s = (timing.stretch - 1) * timing.lease_s
        times = [max(one.confirmed_s, one.patient_s + extra_s) for one in self.progress]
        return confirmed_until(times, majority=self.majority, is_member=self.is_member, lease_s=timing.lease_s)

    @property
    def confirmed_s(self) -> float:
        """The send time of the latest message that a quorum has answered."""
        times = [one.confirmed_s for one in self.progress]
        return confirmed_until(times, majority=self.majority, is_member=self.is_member, lease_s=0.0)

    @property
    def round_trip_s(self) -> float:
        """The time in which a quorum responds, or 0 if that is unknown."""
        times_s = sorted(one.round_trip_s for one in self.progress if one.round_trip_s)
        needed = self.majority - 1 if self.is_member else self.majority
        return times_s[needed - 1] if 0 < needed <= len(times_s) else 0.0


def confirmed_until(confirmed_s: Iterable[float], *, majority: int, is_member: bool, lease_s: float) -> float:
    """Return the clock time until which the leader may serve.

    `confirmed_s` has one value for each other voter: the send time of the latest message that it answered, or a
    negative number if it has answered none. If `is_member` is true, the leader itself counts towards the quorum.
    """
    times = sorted((time for time in confirmed_s if time >= 0), reverse=True)
    needed = majority - 1 if is_member else majority
    if needed == 0:  # the leader is a quorum by itself
        return math.inf
    if len(times) < needed:
        return -math.inf
    return times[needed - 1] + lease_s
