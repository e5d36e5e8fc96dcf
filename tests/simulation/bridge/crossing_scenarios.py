"""Scripted crossings, in which a publisher writes to a stream while its channel is still mirrored.

Beyond the checker's rules, they require that no message is lost at all, which is the rule `avoidable`.
"""

from collections.abc import Callable

from server.extensions.jetstream.directions.appending import BATCH_MAX
from tests.simulation.violation import ViolationError
from tests.support.clocks.moved_loop import NS

from .model import DUPLICATE_WINDOW_NS, Packet
from .scenarios import scenario
from .world import MIRROR, SOURCE, World


def _before(world: World, header: str, action: Callable[[], object]) -> None:
    """Call `action` once, just before JetStream receives the first message with the line `header`."""
    model, pending = world.site.model, [action]
    receive = model.receive

    def intercept(packet: Packet) -> None:
        if pending and f"\r\n{header}\r\n".encode() in packet.headers:
            pending.pop()()
        receive(packet)

    model.receive = intercept


def _block(world: World, backlog: int) -> None:
    """Mirror five messages, block the mirror with one of an application, and publish `backlog` more."""
    world.publish(5)
    world.publish_to_stream(1)
    assert "another publisher" in world.status().trouble
    world.publish(backlog, wait_s=2.0)


def _assert_exchanged(world: World) -> None:
    """Wait for the crossing, and check that both sides have received every message."""
    world.catch_up()
    checker, row = world.checker, world.status()
    in_stream = {one.packet.data for one in checker.stream.history if one.dropped_at > world.time.now}
    in_channel = {one.data for one in checker.timeline.messages}
    missing = checker.ledger.sent.keys() - (in_stream & in_channel)
    if missing or row.lost:
        raise ViolationError("avoidable", f"a side lacks {sorted(missing)[:3]}, and the status is {row}")


@scenario()
def early_publisher(world: World) -> None:
    """The mirror must afterwards continue without writing the appended messages again."""
    _block(world, 40)
    world.reverse()
    _assert_exchanged(world)
    world.reverse()
    world.publish(3)
    _assert_exchanged(world)


def _compete(world: World) -> None:
    """Let an application take sequence 6 while the mirror's batch for 6 to 45 is in flight."""
    world.publish(5)
    world.site.crash()
    world.publish(40)
    _before(world, "Stan-Sequence: 20", lambda: world.publish_to_stream(1))
    world.site.start()
    world.until(lambda: world.checker.stream.last_seq > 5, "the mirror did not resume", 30.0)


def _kill_leader(world: World) -> None:
    """Kill the leader, and restart it once any other nodes have elected a new one."""
    group = world.owner
    group.leader().kill()
    if len(group.hosts) > 1:
        world.until(group.leader, "no leader was elected", 30.0)
    for host in group.hosts.values():
        group.restart(host)


def _assert_switched(world: World) -> None:
    """Move the publishers as soon as a leader accepts the request, and check the exchange."""
    world.settle(lambda: "" if world.move_publishers() else "the publishers have not moved")
    _assert_exchanged(world)


@scenario()
def competing_publisher_before_a_source(world: World) -> None:
    _compete(world)
    world.restart(SOURCE)
    _assert_exchanged(world)


@scenario(node_counts=(3,))
def competing_publisher_before_a_failover(world: World) -> None:
    _compete(world)
    _kill_leader(world)
    _assert_switched(world)


@scenario()
def competing_publisher_before_a_switch(world: World) -> None:
    _compete(world)
    _assert_switched(world)


@scenario()
def backlog_as_large_as_the_limits(world: World) -> None:
    world.reload(max_msgs=50)
    _block(world, 50)
    world.reverse()
    _assert_exchanged(world)


@scenario()
def backlog_beyond_the_limits(world: World) -> None:
    world.reload(max_msgs=50)
    _block(world, 60)
    world.reverse()
    world.catch_up()
    row = world.status()
    assert (row.lost, row.unmirrored) == (10, ((6, 15),))


@scenario(node_counts=(3,))
def kill_during_an_append(world: World) -> None:
    """The nodes stay down until JetStream has forgotten the message IDs."""
    _block(world, BATCH_MAX + 50)
    reached = []
    _before(world, f"Stan-Appended: {BATCH_MAX + 20}", lambda: reached.append(True))
    world.reverse()
    world.until(lambda: reached, "the second batch was not appended", 30.0)
    world.restart(SOURCE, down_s=DUPLICATE_WINDOW_NS / NS + 1)
    _assert_exchanged(world)


@scenario()
def lost_tail_during_an_append(world: World) -> None:
    """JetStream loses the end of the first batch, and still receives the second."""
    _block(world, BATCH_MAX + 50)
    _before(world, f"Stan-Appended: {BATCH_MAX + 6}", lambda: world.site.model.crash(10))
    world.reverse()
    _assert_exchanged(world)


@scenario()
def lost_tail_after_an_append(world: World) -> None:
    _block(world, 20)
    world.reverse()
    world.catch_up()
    world.site.crash(10)
    world.site.start()
    world.publish(15)
    _assert_exchanged(world)


@scenario()
def lost_tail_between_an_append_and_a_new_mirror(world: World) -> None:
    """No source runs that could append the messages again, so the status must report them."""
    _block(world, 20)
    world.reverse()
    world.catch_up()
    world.reverse()
    world.site.crash(10)
    world.site.start()
    world.publish(1)


@scenario()
def lost_mirrored_tail_between_a_source_and_a_new_mirror(world: World) -> None:
    """An application reuses a lost sequence, so the mirror takes a new offset. It must still report the loss."""
    world.publish(5)
    world.reverse()
    world.publish_to_stream(1)
    world.catch_up()
    world.site.crash(4)
    world.restart(MIRROR)
    world.site.start()
    world.publish_to_stream(1)
    row = world.status()
    assert row.unmirrored == ((3, 6),), row
