"""Scripted scenarios in which a stream is purged, or a work queue holds the jobs of a moved durable."""

from tests.simulation.violation import ViolationError

from .scenarios import scenario
from .world import World

JOBS_MAX = 10

queue_scenario = scenario(remove_acked=True, full_msgs=JOBS_MAX)


def _move_worker(world: World, jobs: int) -> None:
    """Move a durable that has `jobs` to do."""
    world.leave_durable(ack_share=0.0)
    world.publish(jobs)
    world.move_durable()
    assert world.counts["moved durables"]


def _switch(world: World) -> None:
    world.settle(lambda: "" if world.move_publishers() else "the publishers have not moved")


def _wait_for_room(world: World) -> None:
    stream = world.checker.stream
    world.until(lambda: len(stream.messages) <= JOBS_MAX // 2, "the finished jobs were not purged", 30.0)


def _require_accepted(world: World, count: int) -> None:
    if (accepted := len(world.checker.ledger.sent)) != count:
        raise ViolationError("backpressure", f"{accepted} jobs were accepted instead of {count}")


@scenario()
def stream_beyond_the_size_of_its_channel(world: World) -> None:
    world.reload(max_bytes=2000)
    for _ in range(10):
        world.publish(30)
    world.until(lambda: len(world.checker.stream.messages) < 100, "the stream was not purged", 30.0)


@queue_scenario
def slow_worker_behind_a_mirror(world: World) -> None:
    _move_worker(world, 4)
    world.publish(JOBS_MAX, wait_s=5.0)
    world.publish(JOBS_MAX)
    _require_accepted(world, JOBS_MAX)

    for _ in range(3):
        world.drain()
        world.publish(JOBS_MAX)
    _require_accepted(world, 4 * JOBS_MAX)


@queue_scenario
def slow_worker_behind_a_source(world: World) -> None:
    """The stream refuses jobs when it is full, and accepts more once the worker has finished some."""
    _move_worker(world, 4)
    _switch(world)
    world.publish_to_stream(JOBS_MAX)
    world.wait(5.0)
    world.publish_to_stream(JOBS_MAX)
    _require_accepted(world, JOBS_MAX)

    for _ in range(3):
        world.drain()
        _wait_for_room(world)
        world.publish_to_stream(JOBS_MAX // 2)
    _require_accepted(world, JOBS_MAX + 3 * JOBS_MAX // 2)


@queue_scenario
def jetstream_loses_unfinished_jobs(world: World) -> None:
    """The channel has the durable copy, so the mirror writes the jobs again."""
    _move_worker(world, 8)
    world.work(3)
    world.wait(5.0)
    world.site.crash(5)
    world.site.start()
    world.drain()


@queue_scenario
def consumer_of_a_queue_is_deleted(world: World) -> None:
    """The channel keeps the jobs until a repeated move has recreated the consumer."""
    _move_worker(world, JOBS_MAX)
    world.checker.stream.consumers.clear()
    world.wait(10.0)
    world.move_durable()
    world.drain()


@queue_scenario
def backup_with_jobs_that_are_since_finished(world: World) -> None:
    """The restored channel is full of jobs that the stream no longer has. They must not block it for good."""
    _move_worker(world, JOBS_MAX)
    restore = world.back_up()
    world.drain()
    world.publish(JOBS_MAX)
    world.drain()
    restore()
    world.drain()
    world.publish(JOBS_MAX)
    _require_accepted(world, 3 * JOBS_MAX)
    world.drain()


@queue_scenario
def backup_of_a_switched_queue(world: World) -> None:
    _move_worker(world, JOBS_MAX)
    _switch(world)
    restore = world.back_up()
    for _ in range(2):
        world.drain()
        _wait_for_room(world)
        world.publish_to_stream(JOBS_MAX // 2)
    restore()
    world.drain()
    _wait_for_room(world)
