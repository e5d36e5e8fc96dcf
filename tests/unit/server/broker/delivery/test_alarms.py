"""Many deadlines that share one timer."""

import random

from server.broker import deadlines
from server.broker.delivery.alarms import Alarm, Alarms
from server.runtime.time_slices import TIME_SLICE_NS
from tests.support.clocks.moved_loop import NS
from tests.support.leader.bare_shell import BareShell


class Bell(BareShell):
    """A set of alarms on a simulated clock, with a record of those that have fired."""

    def __init__(self, *, step_ns: int = 0) -> None:
        super().__init__()
        self.step_ns = step_ns
        self.rung: list[int] = []
        self.alarms = Alarms(self.shell)

    def alarm(self, number: int, in_s: float) -> Alarm:
        """Set an alarm that records its number and takes `step_ns` to run."""

        def ring() -> None:
            self.rung.append(number)
            self.loop.now_ns += self.step_ns

        alarm = Alarm(self.alarms, ring)
        alarm.set(self.loop.now_ns + round(in_s * NS))
        return alarm


def test_alarms_fire_in_deadline_order_from_a_single_timer() -> None:
    bell = Bell()
    for number, in_s in enumerate((3, 1, 2)):
        bell.alarm(number, in_s)
    assert len(bell.loop.timers()) == 1
    bell.loop.move(1.5)
    assert bell.rung == [1]
    bell.loop.move(2)
    assert bell.rung == [1, 2, 0]
    assert bell.loop.timers() == []


def test_an_alarm_that_is_set_several_times_fires_only_once() -> None:
    bell = Bell()
    alarm = bell.alarm(1, 5)
    alarm.set(bell.loop.now_ns + 9 * NS)
    alarm.set(bell.loop.now_ns + 2 * NS)
    bell.loop.move(20)
    assert bell.rung == [1]


def test_due_alarms_are_spread_over_time_slices() -> None:
    bell = Bell(step_ns=TIME_SLICE_NS // 2)
    for number in range(5):
        bell.alarm(number, 1)
    bell.loop.now_ns += NS
    for rung in ([0, 1], [0, 1, 2, 3], [0, 1, 2, 3, 4]):
        bell.loop.iterate()
        assert bell.rung == rung


def test_cancelled_alarms_do_not_fire_or_accumulate(monkeypatch) -> None:
    monkeypatch.setattr(deadlines, "PRUNE_MIN", 10)
    bell = Bell()
    kept = bell.alarm(-1, 100)
    for number in range(1000):
        bell.alarm(number, 50).end()
        assert len(bell.alarms._heap) <= 25
    bell.loop.move(99)
    assert bell.rung == []
    kept.end()
    assert bell.loop.timers() == []


def test_remaining_alarms_fire_in_order_while_many_are_cancelled(monkeypatch) -> None:
    monkeypatch.setattr(deadlines, "PRUNE_MIN", 10)
    bell = Bell()
    numbers = random.Random(1).sample(range(1, 501), 500)
    alarms = {number: bell.alarm(number, number) for number in numbers}
    ended = {number for number in numbers if number % 5}
    for number in sorted(ended, key=str):
        if number > bell.loop.time() - 1000:
            alarms[number].end()
        bell.loop.move(0.5)
    bell.loop.move(500)
    rung = bell.rung
    assert rung == sorted(rung)
    assert set(rung) >= set(numbers) - ended
    assert bell.loop.timers() == []


def test_an_exception_in_one_alarm_is_reported_and_does_not_stop_the_others() -> None:
    bell = Bell()

    def fail() -> None:
        raise ValueError("one")

    Alarm(bell.alarms, fail).set(bell.loop.now_ns + NS)
    bell.alarm(2, 1)
    bell.loop.move(2)
    assert len(bell.loop.errors) == 1
    assert 2 in bell.rung
