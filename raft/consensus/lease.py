"""Computes the leader's lease: the time until which no other node can have been elected. Pure.

A member that has answered a message sent at time t grants no vote before t plus the minimum election timeout. Leader
stickiness guarantees this, even across a restart. The lease therefore ends a fixed time after the latest t for which a
quorum has answered. Because t is the time of sending, only the leader's clock is used (Raft dissertation, section
6.4.1; B401).
"""

import math
from collections.abc import Iterable


def confirmed_until(confirmed_s: Iterable[float], *, majority: int, is_member: bool, lease_s: float) -> float:
    """Return the clock time until which the leader may serve.

    `confirmed_s` has one value for each other voter: the send time of the latest message that it answered, or a
    negative number if it has answered none. If `is_member` is true, the leader itself counts towards the quorum.
    """
    times = sorted((time for time in confirmed_s if time >= 0), reverse=True)
    needed = majority - 1 if is_member else majority
    if needed == 0:
        return math.inf
    return times[needed - 1] + lease_s if len(times) >= needed else -math.inf
