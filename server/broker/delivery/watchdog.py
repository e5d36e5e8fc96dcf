"""Detects subscriptions whose delivery is stuck: messages are waiting and MaxInflight allows more, but none is sent.

This happens if the dispatcher, which sends a subscription's messages, is not scheduled to run, and is always a bug in
this server. The watchdog logs an error, counts it and wakes the dispatcher. Each check covers a bounded number of
dispatchers, so its cost does not grow with the number of subscriptions.
"""

import logging
from dataclasses import dataclass, field
from typing import Final

from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.router import DeliveryRouter
from server.broker.shell import Shell

logger = logging.getLogger(__name__)

STUCK_TEXT: Final = "Delivery to a subscription is stuck although it has capacity and messages are waiting"
"""The start of the log line about a stuck dispatcher. Tests search the logs of their servers for it."""

INTERVAL_S: Final = 1.0
"""The interval between checks for stuck deliveries, in seconds.

It is longer than any normal delay in delivery, so that such a delay is not reported.
"""

CHECK_MAX: Final = 2000
"""The maximum number of dispatchers (per-subscription senders) that one periodic check examines for being stuck."""


@dataclass(slots=True)
class Watchdog:
    """Periodically checks for subscriptions whose delivery is stuck, wakes them, and collects delivery statistics."""

    delivery: DeliveryRouter
    shell: Shell
    found: int = 0
    """The number of times so far that delivery to a subscription was found stuck and had to be woken."""
    pending: int = 0
    """The number of delivered but unacknowledged messages, as last counted over all subscriptions."""
    stalled: int = 0
    """The number of subscriptions at their MaxInflight limit, as last counted over all subscriptions."""
    waiting: int = 0
    """The number of dispatchers (per-subscription senders) that seemed stuck when all were last examined."""
    _keys: list[int] = field(default_factory=list)
    """The IDs of the dispatchers (per-subscription senders) not yet examined in the current pass over all of them."""
    _suspects: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The dispatchers (per-subscription senders) that seemed stuck in the last check, by ID.

    The values are the next sequence and the redelivery count at that time. If the next check finds both unchanged, it
    reports the dispatcher as stuck.
    """
    _sums: tuple[int, int, int] = (0, 0, 0)
    """The partial sums for the statistics `pending`, `stalled` and `waiting`.

    Subscriptions are counted a few at a time, and the sums are published when all have been counted.
    """

    def start(self) -> None:
        self.shell.set_timeout(INTERVAL_S, self._check)

    def _check(self) -> None:
        """Check the next batch of dispatchers (per-subscription senders) for being stuck.

        One that was also stuck in the previous check, and has sent nothing since, is logged as an error and woken.
        """
        self.start()
        dispatchers = self.delivery.dispatchers
        suspects, self._suspects = self._suspects, {}
        is_behind = self.delivery.context.scheduler.has_jobs  # undelivered messages are then no sign of a bug
        if not self._keys:
            self._keys = list(dispatchers)
        seen, self._keys = self._keys[:CHECK_MAX], self._keys[CHECK_MAX:]
        self._count([dispatchers[key] for key in seen if key in dispatchers], is_behind=is_behind)
        if is_behind:
            return
        for key in {*suspects, *seen}:
            dispatcher = dispatchers.get(key)
            if dispatcher is None or not dispatcher.is_stuck():
                continue
            position = (dispatcher.next_seq, dispatcher.resent)
            if suspects.get(key) == position:
                self.found += 1
                logger.error(
                    "%s: channel=%s id=%d seq=%d last=%d", STUCK_TEXT,
                    dispatcher.channel.name, key, dispatcher.next_seq, dispatcher.channel.last_seq,
                )  # fmt: skip
                self.delivery.context.scheduler.wake(dispatcher)
            else:
                self._suspects[key] = position

    def _count(self, seen: list[Dispatcher], *, is_behind: bool) -> None:
        """Add the delivery statistics of the dispatchers (per-subscription senders) in `seen` to the running totals.

        The totals are built over several calls, because visiting all dispatchers at once would take too long (O311).
        """
        pending, stalled, waiting = self._sums
        for dispatcher in seen:
            held, full = dispatcher.statistics()
            pending += held
            stalled += full
            waiting += not is_behind and dispatcher.is_stuck()
        self._sums = (pending, stalled, waiting)
        if not self._keys:  # the pass is complete
            self.pending, self.stalled, self.waiting = self._sums
            self._sums = (0, 0, 0)
