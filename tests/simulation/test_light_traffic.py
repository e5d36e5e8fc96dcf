"""Bounds the work of a cluster below saturation, where every event costs a wakeup."""

from collections import Counter
from random import Random

import pytest

from raft.engine import Timing
from server.broker.ingest.batches import PROGRESS_INTERVAL_S
from tests.simulation.client import Client, Subscription
from tests.simulation.profile import Profile
from tests.simulation.scenarios import Scenario
from tests.simulation.violation import ViolationError
from tests.support.checkers.history import Kind, Received

MESSAGES = 60
IDLE_S = 6

with_deferred_acks = pytest.mark.parametrize("profile", [Profile(ack_flush_interval_ms=500)])


@pytest.fixture
def profile():
    return Profile()


@pytest.fixture
def world(profile):
    with Scenario(0, profile) as world:
        world.begin()
        world.wait(1)
        yield world


@pytest.fixture
def client(world):
    client = Client(world, "me")
    world.do(client.connect())
    world.do(Subscription(client, world.record("a", Kind.DURABLE, ack_wait_s=30)).open())
    return client


def work(world):
    """Count the entries, the frames between nodes, and the expired timers of all nodes so far."""
    return Counter(
        entries=world.serving().node.last_applied,
        frames=world.network.frames,
        timers=sum(process.loop.timers_fired for process in world.group.running()),
    )


def excess(done, units, limits):
    return {name: done[name] / units for name, limit in limits.items() if done[name] / units > limit}


def test_work_per_idle_second(world):
    before = work(world)
    world.wait(IDLE_S)
    assert excess(work(world) - before, IDLE_S, {"entries": 0, "frames": 48, "timers": 35}) == {}


@pytest.mark.parametrize(
    ("rate", "limits"),
    [(20, {"entries": 1.8, "frames": 8.7, "timers": 3.2}), (100, {"entries": 1.25, "frames": 3.9, "timers": 1.3})],
)
def test_work_per_message(world, client, rate, limits):
    before, random = work(world), Random(0)
    for _ in range(MESSAGES):
        client.publish("a")
        world.wait(random.expovariate(rate))
    assert excess(work(world) - before, MESSAGES, limits) == {}


@pytest.mark.spec("B253")
def test_every_ack_is_logged_in_time_whether_or_not_a_publish_follows(world, client):
    (subscription,) = world.serving().store.state.subscriptions.values()
    late = []

    def check(seq):
        late.append(subscription.floor < seq)

    for seq in range(1, 31):
        client.publish("a")
        world.time.later(PROGRESS_INTERVAL_S + 0.01, check, seq)  # allows for the commits of the message and its ack
        world.wait(seq / 1000)
    world.wait(0.1)
    assert late == [False] * 30


@pytest.mark.spec("B495")
@with_deferred_acks
def test_deferred_acks_need_hardly_any_entries(world, client):
    test_work_per_message(world, client, 20, {"entries": 1.1})


@pytest.mark.spec("B495")
@with_deferred_acks
def test_a_planned_change_of_leader_loses_no_deferred_ack(world, client):
    leader = world.serving()
    (subscription,) = leader.store.state.subscriptions.values()
    client.publish("a")
    world.wait(0.05)
    assert subscription.floor == 0

    world.begin(world.others(leader.host.node_id)[0])
    world.wait(1)
    (recording,) = world.history.recordings
    assert sum(isinstance(event, Received) for event in recording.events) == 1
    assert subscription.floor == 1


@pytest.mark.spec("B495")
@pytest.mark.parametrize("profile", [Profile(ack_flush_interval_ms=1000, weather="rough")])
@pytest.mark.parametrize("stops_leader", [False, True])
@pytest.mark.parametrize("own_interval_ms", [20, 1000])
def test_followers_that_take_the_quorum_away_wait_for_the_deferred_acks(world, client, stops_leader, own_interval_ms):
    leader = world.serving()
    (subscription,) = leader.store.state.subscriptions.values()
    client.publish("a")
    world.wait(0.05)
    assert subscription.floor == 0

    followers = [world.process(node_id) for node_id in world.others(leader.host.node_id)]
    own_setting = {"ack_flush_interval_ns": own_interval_ms * 10**6}
    for process in followers:
        process._reloader.options = process._reloader.options.model_copy(update=own_setting)
    for process in followers + [leader] * stops_leader:
        process.stop()
    world.until(lambda: all(one.loop.is_dead for one in followers), "the followers did not stop")
    assert subscription.floor == 1


@with_deferred_acks
def test_a_ninth_deferred_ack_is_detected(world, monkeypatch):
    monkeypatch.setattr("server.broker.delivery.router.DEFERRED_MAX", 9)
    client = Client(world, "me")
    world.do(client.connect())
    for _ in range(9):
        client.publish("a")
    world.wait(0.1)

    def consume():
        world.do(Subscription(client, world.record("a", Kind.DURABLE)).open())
        world.wait(0.3)

    with pytest.raises(ViolationError, match="9 messages is deferred"):
        consume()


def test_lease_holds_if_the_disks_of_all_followers_stall_under_traffic(world, client):
    leader = world.serving()
    for _ in range(5):
        client.publish("a")
        world.wait(0.12)
    for node_id in world.others(leader.host.node_id):
        world.hosts[node_id].speed.base_s = 10
    client.publish("a")
    replica, timing = leader.node._replica, Timing()
    left_min_s = timing.lease_s - timing.heartbeat_s - 0.01  # as on an idle cluster
    assert not world.time.run_until(lambda: replica.lease_until_s - world.time.now < left_min_s, world.time.now + 0.9)
