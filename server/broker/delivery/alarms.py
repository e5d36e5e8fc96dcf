"""Runs the timeouts of all subscriptions and queue groups, such as for redelivery, on one timer (B263)."""

from collections.abc import Callable, Iterator
from typing import Final

from server.broker.deadlines import PrunedHeap
from server.broker.shell import Cancellable, Shell
from server.runtime.time_slices import run_slice

NEVER_NS: Final = 2**63 - 1


class Alarm:
    """A reusable timer that calls a callback at its deadline."""

    __slots__ = ("_action", "_alarms", "due_ns")

    def __init__(self, alarms: Alarms, action: Callable[[], None]) -> None:
        self.due_ns = NEVER_NS
        self._alarms = alarms
        self._action: Callable[[], None] | None = action

    def set(self, due_ns: int) -> None:
        """Schedule the callback for `due_ns` (monotonic clock), unless an earlier deadline is set.

        The callback may therefore run early, and must check for itself whether its work is due.
        """
        if due_ns < self.due_ns and self._action is not None:
            self._alarms.add(self, due_ns)

    def end(self) -> None:
        """Cancel the alarm permanently, and drop the callback to break the reference cycle with its owner."""
        self._action = None
        if self.due_ns != NEVER_NS:
            self.due_ns = NEVER_NS
            self._alarms.ended()

    def ring(self) -> None:
        self.due_ns = NEVER_NS
        if self._action is not None:
            self._action()


Entry = tuple[int, int, Alarm]
"""A heap entry: deadline, tie-breaking serial number, and alarm. It is stale if the alarm's deadline has changed."""


def _is_current(entry: Entry) -> bool:
    due_ns, _, alarm = entry
    return alarm.due_ns == due_ns


class Alarms:
    """A heap of alarms, ordered by deadline and driven by one timer."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        self._heap: PrunedHeap[Entry] = PrunedHeap(_is_current)
        self._number = 0
        self._active_count = 0
        self._timer: Cancellable | None = None
        self._timer_ns = NEVER_NS

    def add(self, alarm: Alarm, due_ns: int) -> None:
        if alarm.due_ns == NEVER_NS:
            self._active_count += 1
        alarm.due_ns = due_ns
        self._number += 1
        self._heap.push((due_ns, self._number, alarm))
        if due_ns < self._timer_ns:
            self._arm()

    def ended(self) -> None:
        """Record that a scheduled alarm was cancelled, and stop the shared timer if no alarm remains scheduled."""
        self._active_count -= 1
        if not self._active_count:
            self.stop()

    def stop(self) -> None:
        self._heap.clear()
        self._active_count = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._timer_ns = NEVER_NS

    def _arm(self) -> None:
        """Set the shared timer to the earliest deadline."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

        entry = self._heap.peek()
        self._timer_ns = NEVER_NS if entry is None else entry[0]
        if entry is not None:
            delay_s = max(self._timer_ns - self._shell.monotonic_ns(), 0) / 1e9
            self._timer = self._shell.call_later(delay_s, self._ring)

    def _ring(self) -> None:
        self._timer = None
        self._timer_ns = 0  # keeps callbacks from arming the timer, which is armed once below
        try:
            run_slice(self._ring_due(self._shell.monotonic_ns()), self._shell.monotonic_ns)
        except Exception as error:  # noqa: BLE001  one dispatcher must not stop the alarms of the others
            self._shell.report(error)

        if self._active_count:
            self._arm()
        else:
            self.stop()

    def _ring_due(self, now_ns: int) -> Iterator[None]:
        while (entry := self._heap.peek()) is not None and entry[0] <= now_ns:
            due_ns, _, alarm = self._heap.pop()
            if alarm.due_ns == due_ns:
                self._active_count -= 1
                alarm.ring()
            yield
