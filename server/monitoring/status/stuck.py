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

CRASHES_MIN: Final = 2
"""A message on which a restarted client has also stopped responding may be the cause."""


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


_NO_MESSAGE: Final = Pending(0, 0, None)


@dataclass(slots=True)
class Sighting:
    """What the surveys know about one consumer. The times are monotonic, and mean nothing if `last` has an excuse."""

    last: Pending = _NO_MESSAGE
    """The blocker, or else the last message that was examined."""
    since_ns: int = 0
    """The time since which `last` has been the blocker."""
    online_since_ns: int = 0
    """The time since which it has also had an online holder. It means nothing while the holder is offline."""
    forgiven: Mapping[int, int] = field(default_factory=dict)
    """The failures that do not count, by sequence. It has an entry for each examined message, including `last`."""
    has_moved: bool = False
    """Whether `last` has left a subscriber that was seen to hold it."""
    crashes: int = 0
    """How many holders of `last` were unresponsive. One that subscribed before the previous crash does not count."""
    crashed_ns: int = 0
    is_excused_by_crash: bool = False
    """Whether the times of `last` start again once its holder responds, or has left."""

    def observe(self, messages: Sequence[Pending], now_ns: int) -> None:
        """Record the oldest pending messages, up to and including the blocker."""
        before, last = self.last, messages[-1]
        if last == before and last.excuse is None and len(messages) == len(self.forgiven) == 1:
            return
        # A message that was not examined before was behind `before`, so it had at most as many failures.
        self.forgiven = {
            one.seq: one.failures
            if one.excuse is Excuse.WAITING
            else self.forgiven.get(one.seq, min(one.failures, before.failures))
            for one in messages
        }
        if before.seq != last.seq or before.excuse is not None:
            self.since_ns = self.online_since_ns = now_ns
        elif before.ack_wait_ns is None:
            self.online_since_ns = now_ns
        if before.seq != last.seq:
            self.crashes = 0
            self.is_excused_by_crash = False
        self.has_moved = before.seq == last.seq and (self.has_moved or before.holder_id not in (0, last.holder_id))
        self.last = last

    def note_unresponsive(self, subscribed_ns: int, now_ns: int, *, was_stuck: bool) -> None:
        """Record that the holder of `last`, which subscribed at `subscribed_ns`, does not answer heartbeats."""
        if not self.crashes or subscribed_ns > self.crashed_ns:
            self.crashes += 1
            self.crashed_ns = now_ns
            self.is_excused_by_crash = self.crashes < CRASHES_MIN and not was_stuck

    def is_stuck(self, now_ns: int) -> bool:
        last = self.last
        if last.excuse is not None or now_ns - self.since_ns < GRACE_NS:
            return False
        is_overdue = last.ack_wait_ns is not None and is_late(self.online_since_ns, last.ack_wait_ns, now_ns)
        return is_overdue or last.failures - self.forgiven[last.seq] >= FAILURES_MIN


def is_late(since_ns: int, ack_wait_ns: int, now_ns: int) -> bool:
    return now_ns - since_ns >= ack_wait_ns + GRACE_NS
