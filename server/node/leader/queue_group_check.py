"""Detects that client requests do not reach the leader's NATS queue groups (O767).

NATS reports nothing if a leaf node's link blocks queue groups. The leader therefore receives connect requests and pings
twice, through an ordinary subscription and through a queue group, and looks for requests that lack the second copy.
"""

import logging
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

COPY_WAIT_NS: Final = 1_000_000_000
"""The time after which the second copy of a request counts as missing. NATS sends both at once."""

PERSISTENCE_NS: Final = 3_000_000_000
"""How far apart two requests without their queue group copy must arrive for the check to fail.

Requests sent before the leader subscribed (B457) lack that copy too, but they arrive only for a moment.
"""

MEMORY_NS: Final = 60_000_000_000
"""The time without a missing queue group copy after which the check stops failing."""

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class QueueGroupCheck:
    """Pairs the two copies of each request by their reply subject."""

    _monotonic_ns: Callable[[], int]
    _unpaired: OrderedDict[bytes, tuple[int, bool]] = field(default_factory=OrderedDict)
    """For each request that has arrived only once, by reply subject: when, and whether through the queue group."""
    _missed_ns: tuple[int, int] | None = None
    """When the first and the latest request without a queue group copy arrived, or None if there was none recently."""

    def received(self, reply: bytes, *, is_queued: bool) -> None:
        """Record a copy of a request. `is_queued` says that it came through the queue group."""
        now_ns = self._monotonic_ns()
        _, first_was_queued = self._unpaired.setdefault(reply, (now_ns, is_queued))
        if first_was_queued != is_queued:  # both copies have arrived
            del self._unpaired[reply]
        self._expire(now_ns)

    def is_failing(self) -> bool:
        """Return whether requests have persistently failed to arrive through the queue group."""
        self._expire(self._monotonic_ns())
        return self._is_persistent()

    def _is_persistent(self) -> bool:
        if self._missed_ns is None:
            return False
        first_ns, latest_ns = self._missed_ns
        return latest_ns - first_ns >= PERSISTENCE_NS

    def _expire(self, now_ns: int) -> None:
        """Stop waiting for the copies that are overdue, and forget the misses once the latest one is old."""
        while self._unpaired:
            arrived_ns, is_queued = next(iter(self._unpaired.values()))
            if now_ns - arrived_ns < COPY_WAIT_NS:
                break
            self._unpaired.popitem(last=False)
            if not is_queued:
                self._missed(arrived_ns)

        if self._missed_ns is not None:
            _, latest_ns = self._missed_ns
            if now_ns - latest_ns > MEMORY_NS:
                self._missed_ns = None

    def _missed(self, arrived_ns: int) -> None:
        """Record a request that lacks its queue group copy, and warn when the check begins to fail."""
        was_reported = self._is_persistent()
        first_ns = arrived_ns if self._missed_ns is None else self._missed_ns[0]
        self._missed_ns = (first_ns, arrived_ns)
        if self._is_persistent() and not was_reported:
            logger.warning(
                "NATS does not deliver the requests of some clients to queue groups, so they cannot publish or "
                'subscribe: allow queue groups on every leaf node connection, or set nats_queue_groups: "never"'
            )
