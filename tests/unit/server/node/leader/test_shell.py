"""The guarantees that the shell gives for all work of a leadership, whatever the feature."""

import asyncio
from contextlib import suppress

import pytest

from server.node.leader.shell import CANCELLED_AT_ONCE_MAX, RECHECK_S
from tests.support.leader.bare_shell import BareShell


@pytest.fixture
def bare():
    bare = BareShell()
    yield bare
    assert bare.loop.errors == []


def as_task(shell, work):
    async def task():
        await asyncio.sleep(1)
        work()

    shell.start(task, "task", retry_s=None)


KINDS = {
    "soon": lambda shell, work: shell.call_soon(work),
    "follow-up": lambda shell, work: shell.follow_up(work),
    "later": lambda shell, work: shell.call_later(1, work),
    "timeout": lambda shell, work: shell.set_timeout(1, work),
    "slices": lambda shell, work: shell.schedule_in_slices(work() for _ in range(1)),
    "task": as_task,
}
each_kind = pytest.mark.parametrize("begin", KINDS.values(), ids=KINDS)


@pytest.mark.spec("B396", "B401")
@each_kind
@pytest.mark.parametrize("is_lost", [False, True])
def test_scheduled_work_does_not_run_while_the_leader_lease_has_lapsed(bare, begin, is_lost):
    """Work runs after the lease is renewed, or never if leadership is lost."""
    ran = []
    begin(bare.shell, lambda: ran.append(bare.finished))
    if begin is as_task:
        bare.loop.run()  # the lease lapses between two steps
    bare.is_confirmed = False
    bare.loop.move(5)
    assert ran == []
    if is_lost:
        bare.shell.end()
    bare.is_confirmed = True
    bare.loop.move(2)
    assert len(ran) == (not is_lost)
    assert is_lost or bare.finished > ran[0]
    assert bare.loop.timers() == []


@each_kind
def test_failed_work_stops_the_node(bare, begin):
    begin(bare.shell, lambda: 1 / 0)
    bare.loop.move(2)
    assert [type(error) for error in bare.fatal] == [ZeroDivisionError]


def test_a_request_leaves_the_end_of_iteration_work_to_its_caller(bare):
    bare.shell.run_or_hold(bare.shell.finish_soon)
    bare.loop.run()
    assert bare.finished == 0
    bare.shell.finish_soon()
    bare.loop.run()
    assert bare.finished == 1


def test_work_that_an_event_asks_for_needs_no_further_loop_iteration(bare):
    bare.shell.follow_ups.run(bare.shell.finish_soon)
    assert bare.finished == 1


def test_failed_task_is_retried(bare, caplog):
    divisors = [1, 0, 0]

    async def work():
        return 1 / divisors.pop()

    bare.shell.start(work, "division", retry_s=2)
    bare.loop.move(60)
    assert (divisors, bare.fatal) == ([], [])
    assert caplog.messages == ["division failed, retrying in 2s"] * 2


@pytest.mark.spec("B396")
def test_task_cannot_outlive_the_leadership(bare):
    """A task that catches its cancellation is cancelled again at its next step."""
    steps = []

    async def work():
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(5)
        steps.append("cleaned up")
        await asyncio.sleep(0)
        steps.append("continued")

    task = bare.shell.start(work, "task", retry_s=None)
    bare.loop.run()
    bare.shell.end()
    bare.loop.run()
    assert (steps, task.cancelled()) == (["cleaned up"], True)


def test_many_tasks_are_cancelled_in_batches_and_none_continues_in_the_meantime(bare):
    """A leader has a task for each mirrored channel, so cancelling all of them at once could block the event loop."""
    woken, steps = asyncio.Event(), []

    async def work():
        await woken.wait()
        steps.append("continued")

    tasks = [bare.shell.start(work, "task", retry_s=None) for _ in range(CANCELLED_AT_ONCE_MAX + 2)]
    bare.loop.run()
    woken.set()
    bare.shell.stop()
    assert sum(task.cancelling() for task in tasks) == CANCELLED_AT_ONCE_MAX
    bare.loop.run()
    assert (steps, {task.cancelled() for task in tasks}) == ([], {True})


def test_closing_a_tasks_coroutine_before_its_wrapper_is_not_a_fatal_error(bare):
    """Each task of the leader runs inside a wrapper coroutine that checks the leader lease.

    The garbage collector may close the wrapper and the inner coroutine of an abandoned task in either order.
    """
    work = asyncio.sleep(0)
    wrapper = bare.shell._step_through(work)
    next(wrapper)
    work.close()
    wrapper.close()
    assert bare.fatal == []


def test_held_work_keeps_its_order_and_can_be_cancelled(bare):
    ran = []
    bare.shell.suspend()
    timers = [bare.shell.call_later(delay_s, lambda delay_s=delay_s: ran.append(delay_s)) for delay_s in (3, 1, 2)]
    bare.loop.move(5)
    timers[2].cancel()
    bare.shell.resume()
    assert ran == [1, 3]


@pytest.mark.spec("O234")
@pytest.mark.parametrize("kind", KINDS)
def test_graceful_stop_cancels_only_timers_and_tasks(bare, kind):
    """Immediate callbacks and time-sliced work still run, so that requests in progress are completed."""
    ran = []
    KINDS[kind](bare.shell, lambda: ran.append("before"))
    bare.shell.stop()
    KINDS[kind](bare.shell, lambda: ran.append("after"))
    bare.loop.move(5)
    assert ran == (["before", "after"] if kind in ("soon", "follow-up", "slices") else [])


@pytest.mark.spec("B401")
def test_output_is_held_back_if_the_lease_lapses_just_before_the_write(bare):
    """The lease lapses during a callback. The output is written once a periodic check finds it renewed."""

    def slow():
        bare.shell.output.send("a", b"")
        bare.is_confirmed = False
        bare.shell.output.flush()

    bare.shell.call_soon(slow)
    bare.loop.move(3.5 * RECHECK_S)
    assert (bare.nats.writes, bare.changes) == ([], [True])
    bare.is_confirmed = True
    bare.loop.move(RECHECK_S)
    assert (bare.nats.writes, bare.changes) == ([b"PUB a 0\r\n\r\n"], [True, False])
    assert bare.loop.timers() == []


@pytest.mark.spec("B401", "B395")
def test_suspension_requested_by_raft_lasts_until_raft_resumes_the_leader(bare):
    """A suspended leader sends nothing to clients.

    If its lease had lapsed too, renewing the lease is not enough to end the suspension.
    """
    bare.is_confirmed = False
    bare.shell.confirm()
    bare.shell.suspend()
    bare.is_confirmed = True
    bare.loop.move(10)
    assert not bare.shell.confirm()
    for call in ("resume", "resume", "suspend", "end", "resume", "suspend"):
        getattr(bare.shell, call)()
    assert bare.changes == [True, False, True]
