"""Work in time slices, and how often it yields to other tasks."""

import pytest

from server.runtime.time_slices import TIME_SLICE_MAX_NS, TIME_SLICE_NS, clear_in_steps
from tests.support.leader.bare_shell import BareShell


@pytest.mark.parametrize(("step_ns", "pauses"), [(TIME_SLICE_NS // 10, 10), (TIME_SLICE_NS * 3, 100), (0, 0)])
def test_work_yields_after_each_time_slice(step_ns, pauses):
    bare = BareShell()

    def steps():
        for _ in range(100):
            bare.loop.now_ns += step_ns
            yield

    assert sum(1 for _ in bare.shell.run_in_slices(steps()).__await__()) == pauses


@pytest.mark.spec("B134")
@pytest.mark.parametrize(
    ("others_ns", "pauses"),
    [
        (TIME_SLICE_NS // 2, 200),
        (TIME_SLICE_NS * 4, 50),
        (TIME_SLICE_MAX_NS * 2, 1000 * TIME_SLICE_NS // TIME_SLICE_MAX_NS // 5),
    ],
)
def test_work_gets_as_much_time_as_other_tasks_took_up_to_a_limit(others_ns, pauses):
    bare = BareShell()

    def steps():
        for _ in range(1000):
            bare.loop.now_ns += TIME_SLICE_NS // 5
            yield

    work, count = bare.shell.run_in_slices(steps()).__await__(), 0
    for _ in work:
        bare.loop.now_ns += others_ns
        count += 1
    assert count == pauses


def test_scheduled_work_runs_one_slice_per_loop_iteration():
    bare, done = BareShell(), []

    def steps():
        for number in range(5):
            done.append(number)
            bare.loop.now_ns += TIME_SLICE_NS // 2
            yield

    bare.shell.schedule_in_slices(steps())
    sizes = []
    while sizes[-1:] != [len(done)]:
        sizes.append(len(done))
        bare.loop.turn()
    assert sizes == [0, 2, 4, 5]


def test_clear_in_steps_removes_one_entry_per_step():
    mapping = {1: "a", 2: "b", 3: "c"}
    assert [len(mapping) for _ in clear_in_steps(mapping)] == [2, 1, 0]
