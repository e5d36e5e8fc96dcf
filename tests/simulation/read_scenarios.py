"""Scripted scenarios in which reads of the store take seconds, and the planted defects that they must reveal."""

from dataclasses import replace
from typing import Final
from unittest.mock import patch

from server.broker.delivery.context import DeliveryContext
from store.entries.operations import Operation
from store.errors import MessageLoad
from store.persistence.loader import Loader
from store.store import Store
from tests.support.checkers.history import Kind, Received

from .client import SUBJECTS, Client, Subscription
from .defects import DEFECTS, Defect
from .host import Process
from .reads import ReadSpeed
from .scenarios import Scenario, scenario
from .violation import ViolationError

COLD: Final = ReadSpeed(miss=1.0)
STALLED: Final = replace(COLD, stall=1.0, stall_s=12.0)
"""A load takes 12 to 24 s."""


def _publish(world: Scenario, count: int) -> Client:
    """Store messages in the channel `limited`, each in its own block, and return their publisher."""
    client = Client(world, f"p{next(world.numbers)}")
    world.do(client.connect())
    for _ in range(count):
        client.publish("limited", 6000)
        world.wait(0.1)
    return client


def _pause_applying(world: Scenario, process: Process) -> None:
    """Overfill `limited` with one burst, so that `process` waits for the size of the oldest message."""
    client = _publish(world, 3)
    world.form()  # a block leaves the memory once it is written
    process.host.reads = STALLED
    for _ in range(world.profile.max_msgs - 2):
        client.publish("limited")
    world.until(lambda: process.store.awaited_index, "no entry waited for a read")


def _stall_removals(process: Process) -> None:
    """Stall the loads with which a leader prepares a removal, whatever the speed of its other loads."""
    measure_for = process.store.reads.measure_for

    def stalled(operation: Operation) -> MessageLoad | None:
        with patch.object(process.host, "reads", STALLED):
            return measure_for(operation)

    process.store.reads.measure_for = stalled


@scenario(node_counts=(1,), weather="rough", tail_max_bytes=0, max_age_s=40)
def expiry_during_downtime_with_slow_reads(world: Scenario) -> None:
    """A new leader serves before it has removed the expired messages, but delivers none of them (B328).

    One subscriber is new. The other is a durable, for which two expired messages are pending and two are unsent.
    """
    host = world.begin().host
    recordings = world.record("limited", Kind.PLAIN), world.record("limited", Kind.DURABLE, max_in_flight=2)
    reader = _publish(world, 4)
    durable = Subscription(reader, recordings[1], lambda: 1000.0)
    world.do(durable.open())
    world.wait(0.1)
    world.do(durable.end(SUBJECTS.close))
    world.wait(30.0)
    _publish(world, 2)
    host.process.kill()
    world.wait(11.0)
    host.reads = replace(STALLED, stall_s=0.6)
    world.start(host)
    _stall_removals(host.process)
    world.until(lambda: host.process.serves_clients, "the node did not serve", 25.0)
    host.reads = COLD
    world.wait(0.6)  # a subscriber could share a load that is still stalled
    world.do(reader.connect())
    for recording in recordings:
        earlier = len(recording.events)
        world.do(Subscription(reader, recording).open())
        world.wait(0.1)
        seqs = [one.sequence for one in recording.events[earlier:] if isinstance(one, Received)]
        if seqs != [5, 6]:
            raise ViolationError("B328", f"messages 1 to 4 of 6 have expired, and {recording.name} gets {seqs}")
    if host.process.store.state.channels["limited"].first_seq != 1:
        raise ViolationError("R19", "the node did not serve until the removal had finished")


@scenario(weather="rough", tail_max_bytes=0, max_msgs=10)
def leader_change_while_an_entry_waits(world: Scenario) -> None:
    """A leader whose entry waits for a read stays in office (F16). Once deposed, it applies the entry as a follower."""
    leader = world.begin()
    me, term = leader.host.node_id, leader.node.term
    _pause_applying(world, leader)
    world.wait(5.0)
    if world.leader() is not leader or leader.node.term != term or not leader.node.is_confirmed:
        raise ViolationError("F16", "a slow read has deposed the leader")
    heal = world.part(me, world.others(me))
    world.until(lambda: world.leader() not in (None, leader), "nobody else leads")
    heal()
    _publish(world, 2)
    assert leader.node.last_applied < leader.store.awaited_index, "the read has finished too early"
    leader.host.reads = COLD
    world.form()


@scenario(weather="rough", tail_max_bytes=0, max_msgs=10, trailing_entries=0)
def snapshot_while_an_entry_waits(world: Scenario) -> None:
    """A snapshot replaces the file that a follower's waiting entry is about to read. Later entries must be applied."""
    me = world.others(world.begin().host.node_id)[0]
    follower, snapshots = world.process(me), world.counts["snapshots"]
    _pause_applying(world, follower)
    heal = world.part(me, world.others(me))
    _publish(world, 30)
    heal()
    world.until(lambda: world.counts["snapshots"] > snapshots, "no snapshot was installed")
    assert world.time.now < follower.stalled_until, "the read has finished too early"
    follower.host.reads = COLD
    _publish(world, 2)


def _drop_results(loader: Loader) -> None:
    post = loader._post
    loader._post = lambda _finish: post(lambda: None)


DEFECTS["expired_messages_delivered"] = Defect(
    "subscribers get expired messages until they are removed",
    lambda: [(DeliveryContext, "read", lambda context, *request: context.store.reads.read_messages(*request))],
    "expiry_during_downtime_with_slow_reads",
    ("B328",),
)
DEFECTS["sizes_not_awaited"] = Defect(
    "an entry is applied before the sizes that it needs are read",
    lambda: [(Store, "is_ready_for", lambda *_: True)],
    "leader_change_while_an_entry_waits",
    ("blocking read",),
)
DEFECTS["loads_dropped_by_a_snapshot"] = Defect(
    "a closed loader does not notify the waiters of its loads",
    lambda: [(Loader, "close", _drop_results)],
    "snapshot_while_an_entry_waits",
    ("R19",),
)
