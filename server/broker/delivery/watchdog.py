"""Detects dispatchers that are *stuck*: messages are waiting and MaxInflight allows more, but none is sent.

That is always a bug in this server. The watchdog logs an error, counts it and wakes the dispatcher. Each check covers a
bounded number of dispatchers, so a *pass* over all of them can take several checks.
"""

import logging
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from server.broker.delivery.ages import PendingAges
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.scheduler import Scheduler
from server.broker.shell import Shell
from store.machine.state import State

logger = logging.getLogger(__name__)

STUCK_TEXT: Final = "Delivery to a subscription is stuck although it has capacity and messages are waiting"
"""The start of the log line about a stuck dispatcher. Tests search the logs of their servers for it."""

INTERVAL_S: Final = 1.0
"""The interval between checks. It exceeds any normal delay in delivery, to avoid false alarms."""

CHECK_MAX: Final = 2000
"""The most dispatchers that one check takes from the current pass."""


@dataclass(slots=True)
class Watchdog:
    """Periodically checks for subscriptions whose delivery is stuck, wakes them, and collects delivery statistics."""

    dispatchers: dict[int, Dispatcher]
    scheduler: Scheduler[Dispatcher]
    state: State
    shell: Shell
    ages: dict[int, PendingAges]
    found: int = 0
    """The number of times so far that delivery to a subscription was found stuck and had to be woken."""
    pending: int = 0
    """The number of delivered but pending messages, as last counted over all subscriptions."""
    stalled: int = 0
    """The number of subscriptions at their MaxInflight limit, as last counted over all subscriptions."""
    waiting: int = 0
    """The number of dispatchers that seemed stuck in the last complete pass."""
    has_counted: bool = False
    """Whether a pass is complete. Until then, `pending`, `stalled` and `waiting` are 0 whatever the state is."""
    _keys: list[int] = field(default_factory=list)
    """The IDs of the dispatchers that the current pass has yet to examine."""
    _seemed_stuck: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The next sequence and the number of redeliveries of each dispatcher that seemed stuck, by its ID.

    It is reported if it still seems stuck at the next check, and neither number has changed.
    """
    _sums: tuple[int, int, int] = (0, 0, 0)
    """The current pass's running totals of pending messages, subscriptions at MaxInflight and stuck dispatchers."""
    _aged: list[int] = field(default_factory=list)
    """The keys of `ages` that have yet to be checked for removed subscriptions."""

    def start(self) -> None:
        self.shell.set_timeout(INTERVAL_S, self._check)

    def _check(self) -> None:
        """Examine the next dispatchers. Report and wake any that has been stuck since the previous check."""
        self.start()
        earlier = self._seemed_stuck
        self._seemed_stuck = {}
        is_behind = self.scheduler.has_jobs  # undelivered messages are then no sign of a bug

        if not self._keys:
            self._keys = list(self.dispatchers)
        seen = self._keys[:CHECK_MAX]
        self._keys = self._keys[CHECK_MAX:]
        self._count([self.dispatchers[key] for key in seen if key in self.dispatchers], is_behind=is_behind)
        self._forget_removed()
        if is_behind:
            return

        for key in {*earlier, *seen}:
            dispatcher = self.dispatchers.get(key)
            if dispatcher is None or not dispatcher.is_stuck():
                continue
            position = (dispatcher.window.next_seq, dispatcher.redelivery.resent)
            if earlier.get(key) == position:
                self.found += 1
                logger.error(
                    "%s: channel=%s id=%d seq=%d last=%d", STUCK_TEXT,
                    dispatcher.channel.name, key, position[0], dispatcher.channel.last_seq,
                )  # fmt: skip
                self.scheduler.wake(dispatcher)
            else:
                self._seemed_stuck[key] = position

    def _sample(self, dispatchers: list[Dispatcher]) -> Iterator[None]:
        """Sample the ages of each dispatcher's pending messages and review their delays, one dispatcher per step."""
        for dispatcher in dispatchers:
            if self.dispatchers.get(dispatcher.key) is dispatcher and dispatcher.subscribers:
                ages = self.ages.setdefault(dispatcher.key, PendingAges())
                window = range(dispatcher.window.oldest, dispatcher.window.next_seq)
                pending, _ = dispatcher.statistics()
                online_since_ns = next(iter(dispatcher.subscribers.values())).subscribed_ns
                ages.sample(window, pending, dispatcher.extensions, online_since_ns, self.shell.monotonic_ns())
                dispatcher.redelivery.review_promises()
            yield

    def _forget_removed(self) -> None:
        """Discard the ages of subscriptions and queue groups that no longer exist, checking up to CHECK_MAX of them."""
        if not self._aged:
            self._aged = list(self.ages)
        for key in self._aged[-CHECK_MAX:]:
            if key not in self.state.subscriptions and key not in self.state.groups:
                self.ages.pop(key, None)
        del self._aged[-CHECK_MAX:]

    def _count(self, seen: list[Dispatcher], *, is_behind: bool) -> None:
        """Add `seen` to the pass's statistics (O311). If the scheduler `is_behind`, none of them counts as stuck."""
        pending, stalled, waiting = self._sums
        holding = []
        for dispatcher in seen:
            if dispatcher.oversized:  # also if nothing is held, because a late ack does not end the wait
                dispatcher.review_oversized()
            held, full = dispatcher.statistics()
            if held:
                holding.append(dispatcher)
            elif dispatcher.subscribers and not dispatcher.redelivery.in_first_pass:
                self.ages.pop(dispatcher.key, None)
            pending += held
            stalled += full
            if not is_behind and dispatcher.is_stuck():
                waiting += 1
        if holding:
            self.shell.schedule_in_slices(self._sample(holding))

        self._sums = (pending, stalled, waiting)
        if not self._keys:  # the pass is complete
            self.pending, self.stalled, self.waiting = self._sums
            self.has_counted = True
            self._sums = (0, 0, 0)
