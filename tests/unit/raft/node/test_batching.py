"""Followers receive and apply small entries in batches, without delaying a commit."""

import pytest

from raft.engine import Timing
from tests.unit.raft.nodes import HeldWriter, Nodes

TIMING = Timing()
STEP_S = 0.00025


@pytest.mark.parametrize("stalled", [0, 1, 2])
def test_follower_not_needed_for_the_quorum_is_batched_until_a_disk_stalls(three, stalled):
    leader = three.leader()
    nodes = [leader, *three.followers(leader)]
    three.move(0.5)
    before = [node.node._driver.writes for node in nodes]

    def publish(count):
        for _ in range(count):
            leader.propose("x")
            three.move(0.0005)

    publish(40)
    assert min(node.node._driver.writes - writes for node, writes in zip(nodes, before, strict=True)) <= 10
    nodes[stalled].disk.is_held = True
    publish(2)
    three.move(0.025)
    assert len(leader.data) == 42
    nodes[stalled].disk.release()
    three.move(2 * TIMING.heartbeat_s)
    assert [len(node.data) for node in nodes] == [42] * 3


def commit_times_s(nodes, leader, *, pause_s, count):
    """Propose entries one after the other, and return how long each took to be applied."""
    times = []
    for _ in range(count):
        applied = len(leader.data)
        start_s = nodes.loop.time()
        leader.propose("x")
        while len(leader.data) == applied:
            nodes.move(STEP_S)
        times.append(nodes.loop.time() - start_s)
        nodes.move(pause_s)
    return times


def delay_disk(node, seconds):
    def submit(group, done):
        HeldWriter.submit(node.disk, group, done)
        node.nodes.loop.call_later(seconds, node.disk.finish)

    node.disk.submit = submit


def delay_link(node, seconds):
    receive = node.node.receive
    node.node.receive = lambda frames: node.nodes.loop.call_later(seconds, receive, frames)


@pytest.mark.parametrize(("pause_s", "is_batched"), [(0.005, True), (0.012, True), (0.013, False)])
def test_spare_is_batched_on_a_slow_machine_but_not_under_light_traffic(three, pause_s, is_batched):
    leader = three.leader()
    followers = three.followers(leader)
    before = sum(node.node._driver.writes for node in followers)
    for _ in range(60):
        leader.propose("x")
        three.move(pause_s)
    writes = sum(node.node._driver.writes for node in followers) - before
    assert writes <= 100 if is_batched else writes == 120


@pytest.mark.parametrize("pause_s", [0, 0.008, 0.011])
@pytest.mark.parametrize(
    ("names", "delay", "slow"),
    [
        *(("abc", delay_link, slow) for slow in (1, 2)),
        *(("abc", delay_disk, slow) for slow in (0, 1, 2)),
        *(("abcde", delay_disk, slow) for slow in range(5)),
    ],
)
def test_commit_does_not_wait_for_one_slow_node(loop, names, delay, slow, pause_s):
    """Node 0 is the leader. Only the first entries may wait, until they have shown which node is slow."""
    nodes = Nodes(loop, names)
    leader = nodes.leader()
    nodes.move(1)
    members = [leader, *nodes.followers(leader)]
    for node in members:
        delay_disk(node, 0.001)
    delay(members[slow], 0.008)

    commit_times_s(nodes, leader, pause_s=pause_s, count=3)
    assert max(commit_times_s(nodes, leader, pause_s=pause_s, count=40)) < 0.002


@pytest.mark.parametrize("seed", range(10))
def test_lagging_spare_does_not_prolong_a_failover(loop, seed):
    nodes = Nodes(loop, "abc", seed=seed)
    leader = nodes.leader()
    nodes.move(1)
    for _ in range(11):
        leader.propose("x")
        nodes.move(0.002)
    followers = nodes.followers(leader)
    assert len({len(node.log) for node in followers}) == 2

    nodes.stop(leader.me.node_id)
    first_timeout_s = min(node.node._replica.next_deadline_s for node in followers)
    nodes.move(first_timeout_s - loop.time() + 0.005)
    assert any(node.node.is_serving for node in followers)


def test_busy_followers_apply_small_entries_together(three):
    leader = three.leader()
    followers = three.followers(leader)
    three.move(0.5)
    before = [node.node.statistics().ticks for node in followers]
    for _ in range(40):
        leader.propose("x")
        three.move(0.0005)
    assert len(leader.data) == 40
    assert max(node.node.statistics().ticks - ticks for node, ticks in zip(followers, before, strict=True)) <= 3
    three.move(2 * TIMING.heartbeat_s)
    assert [len(node.data) for node in followers] == [40, 40]
