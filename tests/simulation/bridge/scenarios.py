"""Scripted scenarios for the JetStream bridge. Each ends by checking the status, which by default must be clean."""

from collections.abc import Callable
from copy import copy
from typing import Any
from unittest.mock import patch

from server.config.models.jetstream import JetStreamOptions
from server.extensions.jetstream.client.reading import HEARTBEAT_MAX_S, PULL_EXPIRY_NS
from server.extensions.jetstream.sources import source
from server.protocol import stan_pb2 as pb
from server.protocol.subjects import Subjects
from tests.simulation.client import SUBJECTS
from tests.simulation.group import Group
from tests.simulation.profile import Profile
from tests.simulation.scenarios import SCENARIOS
from tests.simulation.violation import ViolationError

from .checker import NAME
from .model import Packet
from .world import MIRROR, SOURCE, World


def scenario(*, is_clean: bool = True, **fields: Any) -> Callable[[Callable[[World], None]], None]:
    """Register a scenario, which begins with a running standalone server unless `fields` has other `node_counts`."""

    def register(steps: Callable[[World], None]) -> None:
        def run(seed: int) -> None:
            with World(seed, Profile(**{"node_counts": (1,)} | fields)) as world:
                world.form()
                steps(world)
                world.site.start()
                (world.catch_up if is_clean else world.status)()

        SCENARIOS[steps.__name__] = run

    return register


def _fall_behind(world: World) -> None:
    """Mirror two messages, and publish five more while JetStream is down."""
    world.publish(2)
    world.site.crash()
    world.publish(5)


@scenario()
def outage_beyond_max_inactivity(world: World) -> None:
    world.reload(max_inactivity_s=2)
    _fall_behind(world)
    world.wait(5.0)


@scenario(remove_acked=True)
def outage_of_a_work_queue(world: World) -> None:
    _fall_behind(world)
    world.leave_durable(1.0)
    world.wait(3.0)
    world.site.start()
    # The queue keeps them for the sync interval of an external JetStream, which is assumed to be two minutes.
    world.until(lambda: not world.checker.timeline.held(), "the mirrored messages were not removed", 150.0)


@scenario()
def unnoticed_crash_before_max_inactivity(world: World) -> None:
    world.reload(max_inactivity_s=2)
    world.publish(3)
    world.wait(0.5)
    world.site.crash(2, with_leaf=False)
    world.site.start()
    world.wait(5.0)


@scenario()
def limits_and_purge_ahead_of_the_mirror(world: World) -> None:
    _fall_behind(world)
    world.reload(max_msgs=3)
    world.purge(keep=1)


@scenario()
def deletion_ahead_of_the_mirror(world: World) -> None:
    _fall_behind(world)
    world.delete()
    world.wait(10.0)
    world.restart(MIRROR)


@scenario()
def durable_moves_after_a_purge(world: World) -> None:
    world.leave_durable(ack_share=0.0)
    world.publish(10)
    world.purge(keep=3)
    world.move_durable()
    assert world.counts["moved durables"]
    world.publish(3)
    world.move_durable()
    assert world.counts["recreated consumers"]


@scenario()
def durable_needs_what_the_stream_has_removed(world: World) -> None:
    world.leave_durable(ack_share=0.0)
    world.publish(10)
    del world.checker.stream.messages[:7]
    world.move_durable()
    assert not world.counts["moved durables"]


@scenario()
def lower_limits_after_a_reversal(world: World) -> None:
    world.publish(5)
    world.reverse()
    world.catch_up()
    world.reload(max_msgs=2)
    world.wait(6.0)
    world.reverse()


@scenario()
def second_cluster_id_on_one_jetstream(world: World) -> None:
    world.publish(2)
    other, subjects = Group(world, "other", 1), Subjects("other")
    other.name, other.jetstream, other.settings = "", world.site.accept, {"cluster_id": "other", "jetstream": MIRROR}
    (host,) = other.hosts.values()
    world.groups.append(other)
    other.start(host)
    world.form()
    connect = pb.ConnectRequest(clientID="stranger", heartbeatInbox="unused")
    publish = pb.PubMsg(clientID="stranger", guid="1", subject=NAME, data=b"foreign")
    for subject, request in ((subjects.connect, connect), (f"{subjects.publish_prefix}.{NAME}", publish)):
        world.do(world.client.ask(subject, request.SerializeToString()))
    world.wait(2.0)
    assert host.process.store.state.channels[NAME].count
    world.publish(2)


@scenario(node_counts=(1, 1))
def move_to_another_jetstream(world: World) -> None:
    world.groups[1].jetstream = world.other_site.accept
    world.restart(MIRROR)
    world.form()
    world.publish(2)
    world.move()
    world.wait(2.0)


@scenario(node_counts=(1, 1), is_clean=False)
def source_in_the_wrong_cluster_group(world: World) -> None:
    world.create_stream()
    world.restart(JetStreamOptions(), SOURCE)
    world.form()
    if (row := world.status()) and not row.trouble:
        raise ViolationError("unlisted", f"a source that does not run has no error: {row}")


@scenario()
def upgraded_source_without_its_position_channel(world: World) -> None:
    """The channel has copied messages but no source position, as release 0.3.0 leaves it after `max_inactivity`."""
    world.create_stream()
    world.restart(JetStreamOptions())
    world.form()
    world.do(world.client.connect())
    world.client.publish(position := f"_STAN.source.{NAME}")
    world.wait(0.1)
    assert world.do(world.client.command("change.channels.delete", channel=position, id=1))["messages"]
    for data in (b"first", b"second", b"third"):
        world.checker.ledger.sent[data] = "application"
        world.site.model.receive(Packet(NAME, data=data))
        copy = pb.PubMsg(clientID=world.client.name, guid="1", subject=NAME, data=data)
        world.do(world.client.ask(f"{SUBJECTS.publish_prefix}.{NAME}", copy.SerializeToString()))
    assert len(world.checker.timeline.held()) == 3
    world.restart(SOURCE)
    world.publish(2, wait_s=3.0)


@scenario(node_counts=(1, 1))
def move_before_the_stream_exists(world: World) -> None:
    world.groups[1].jetstream = world.other_site.accept
    world.restart(MIRROR)
    world.form()
    world.site.network.slow("hub", "leaf", 0.2)
    world.publish(2, wait_s=0.05)
    world.move()
    world.wait(3.0)


def _delete_after_a_lost_tail(world: World, lost: int) -> None:
    world.publish(5)
    world.site.crash(lost)
    world.wait(1.0)
    world.delete()
    world.site.start()


@scenario()
def lost_tail_of_a_deleted_channel(world: World) -> None:
    """JetStream loses a deleted channel's last messages.

    The status must report that, also for the recreated channel.
    """
    _delete_after_a_lost_tail(world, 5)
    world.catch_up()
    world.publish(7)


@scenario()
def source_after_the_lost_tail_of_a_deleted_channel(world: World) -> None:
    _delete_after_a_lost_tail(world, 2)
    world.reverse()
    world.publish(3)


@scenario()
def lost_tail_after_a_reversal(world: World) -> None:
    world.publish(5)
    world.reverse()
    world.catch_up()
    world.site.crash(2)
    world.site.start()
    world.publish(3)


@scenario()
def lost_tail_before_going_back(world: World) -> None:
    """A source is turned back into a mirror, and JetStream loses its last messages.

    The mirror must not mistake the remaining messages for those of another publisher.
    """
    world.create_stream()
    world.reverse()
    world.publish(5)
    world.catch_up()
    world.reverse()
    world.site.crash(2)
    world.site.start()
    world.publish(2)
    world.catch_up()
    assert not world.is_source


@scenario()
def stream_limits_overtake_a_reversal(world: World) -> None:
    """A lagging mirror becomes a source, and the stream's limits remove messages before the source reads them.

    The status must count all losses, even after the channel is deleted.
    """
    world.create_stream(max_msgs=2)
    _fall_behind(world)
    world.reverse()
    world.site.start()
    world.publish(10)
    world.catch_up()
    world.reverse()
    world.catch_up()
    world.delete()


@scenario()
def backup_from_before_a_new_offset(world: World) -> None:
    world.publish(2)
    world.delete()
    world.site.crash()
    world.publish(3)
    restore = world.back_up()
    world.site.start()
    world.publish(2)
    world.catch_up()
    restore()


@scenario()
def stream_limits_overtake_a_lost_consumer(world: World) -> None:
    """JetStream loses a source's consumer, and limits remove unread messages. They must count as lag or as lost."""
    world.create_stream(max_msgs=2)
    world.reverse()
    world.catch_up()
    world.site.crash(with_leaf=False)
    world.site.start()
    world.publish(5)


@scenario()
def applications_overtake_a_new_channel(world: World) -> None:
    """Stream limits remove applications' messages while a new source is still searching for its start position."""
    world.create_stream(max_msgs=2)
    world.site.crash()
    world.publish(3)
    world.reverse()
    world.site.start()
    world.site.network.slow("hub", "leaf", 0.1)
    for _ in range(30):
        world.publish(1, wait_s=0.1)


@scenario()
def restore_of_a_source_after_a_lost_tail(world: World) -> None:
    """After a restore, a mirror must not write back what a source copied, although JetStream lost the last messages."""
    world.create_stream()
    world.reverse()
    world.publish(5)
    world.catch_up()
    restore = world.back_up()
    world.reverse()
    world.site.crash(2)
    world.site.start()
    world.catch_up()
    restore()


@scenario()
def lost_tail_with_an_earlier_offset_before_a_deletion(world: World) -> None:
    """The status must not translate a deleted channel's losses with an offset that did not apply to them."""
    world.publish(8)
    world.reverse()
    world.catch_up()
    world.publish(1)
    world.site.crash(4)
    world.site.start()
    world.catch_up()
    world.reverse()
    world.catch_up()
    world.site.crash(3)
    world.wait(1.0)
    world.delete()


@scenario()
def outage_while_a_source_attaches(world: World) -> None:
    """The new consumer begins with a message that the channel already has, which must not count as lag."""
    world.create_stream()
    world.reverse()
    world.publish(3)
    world.catch_up()

    model, stream, pulls = world.site.model, world.checker.stream, []
    receive = model.receive

    def withhold_pulls(packet: Packet) -> None:
        consumer = stream.consumers.get(packet.subject.rpartition(".")[2])
        is_reading = ".MSG.NEXT." in packet.subject and consumer and "headers_only" not in consumer.config
        (pulls.append if is_reading else receive)(packet)

    model.receive = withhold_pulls
    world.site.crash(with_leaf=False)
    world.site.start()
    world.until(lambda: pulls, "the source did not attach again", 30.0)
    world.site.crash()
    world.wait(0.1)
    assert not world.status().lag
    model.receive = receive


@scenario()
def lost_tail_is_refilled_between_slow_heartbeats(world: World) -> None:
    """The consumer outlives the stream's end, so it delivers only what follows the reused sequences."""
    with patch.object(source, "quiet_heartbeat_s", return_value=HEARTBEAT_MAX_S):
        world.create_stream()
        world.reverse()
        world.publish(3)
        world.wait(2 * PULL_EXPIRY_NS / 10**9 + source.CHECK_IDLE_S + 1)

        stream = world.checker.stream
        survivors = {name: copy(consumer) for name, consumer in stream.consumers.items()}
        world.site.model.crash(2)
        stream.consumers = survivors
        world.publish(4)
        world.catch_up()
