"""Decides whether a consumer is stuck on a message, from what successive surveys have seen (O850). Pure.

The *blocker* is a consumer's oldest pending message that is neither in progress nor waiting. A message collects
redeliveries while it waits in a client's buffer too, so only those since it became the blocker count against it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

from server.config.units import SECOND_NS

GRACE_NS: Final = 10 * SECOND_NS
"""The time in which a consumer may recover before it is listed, for example by acknowledging a redelivery."""

FAILURES_MIN: Final = 3


class Excuse(Enum):
    """Why a pending message is not the blocker."""

    IN_PROGRESS = auto()
    WAITING = auto()
    """It waits for a scheduled retry, or behind an older message that a subscriber is working on."""


class Pending(NamedTuple):
    """A pending message, as one survey sees it."""

    seq: int
    deliveries: int
    ack_wait_ns: int | None
    """The ack wait of its holder, or None if that is offline."""
    excuse: Excuse | None = None
    holder_id: int = 0
    """The subscription ID of its holder, or 0 if that is offline."""

    @property
    def failures(self) -> int:
        """The deliveries that have ended without an ack. An online holder may still acknowledge the last one."""
        return self.deliveries - (self.ack_wait_ns is not None)


@dataclass(frozen=True, slots=True)
class Sighting:
    """What the surveys know about one consumer. The times are monotonic, and mean nothing if `last` has an excuse."""

    last: Pending
    """The blocker, or else the last message that was examined."""
    since_ns: int
    """The time since which `last` has been the blocker."""
    online_since_ns: int
    """The time since which it has also had an online holder."""
    forgiven: Mapping[int, int] = field(default_factory=dict)
    """The failures that do not count, by sequence. It has an entry for each examined message, including `last`."""
    has_moved: bool = False
    """Whether `last` has left a subscriber that was seen to hold it."""

    def is_stuck(self, now_ns: int) -> bool:
        last = self.last
        if last.excuse is not None or now_ns - self.since_ns < GRACE_NS:
            return False
        is_overdue = last.ack_wait_ns is not None and is_late(self.online_since_ns, last.ack_wait_ns, now_ns)
        return is_overdue or last.failures - self.forgiven[last.seq] >= FAILURES_MIN


NOTHING: Final = Sighting(Pending(0, 0, None), 0, 0)
"""The sighting of a consumer that had no pending messages."""


def is_late(since_ns: int, ack_wait_ns: int, now_ns: int) -> bool:
    return now_ns - since_ns >= ack_wait_ns + GRACE_NS


def observe(before: Sighting, messages: Sequence[Pending], now_ns: int) -> Sighting:
    """Return the next sighting. `messages` are the oldest pending ones, up to and including the blocker."""
    # A message that was not examined before was behind `before.last`, so it had at most as many failures.
    inherited, last = before.last.failures, messages[-1]
    forgiven = {
        one.seq: one.failures
        if one.excuse is Excuse.WAITING
        else before.forgiven.get(one.seq, min(one.failures, inherited))
        for one in messages
    }
    is_same = before.last.seq == last.seq and before.last.excuse is None
    was_online = is_same and before.last.ack_wait_ns is not None
    has_moved = before.last.seq == last.seq and (before.has_moved or before.last.holder_id not in (0, last.holder_id))
    since_ns = before.since_ns if is_same else now_ns
    return Sighting(last, since_ns, before.online_since_ns if was_online else now_ns, forgiven, has_moved)
