"""When a leader transfers leadership, and to which node (B238)."""

import asyncio
from types import SimpleNamespace

import pytest

from raft.consensus.admission import LEADERSHIP_LOST, NOT_LEADER
from raft.journal.trailing import TrailingBounds
from raft.space import SpaceLevel
from server.cluster.step_down import (
    DATABASE_CHECK_S,
    FAILED_CHECKS_MAX,
    PAUSE_S,
    SUCCESSOR_LAG_MAX,
    StepDown,
    database_watch,
)
from tests.support.clocks.moved_loop import MovedLoop
from tests.unit.raft.nodes import Nodes


class Scene:
    """A leader and its handling of unreadable messages. The nodes' clock advances only when a test advances it."""

    def __init__(self, nodes, leader):
        self.nodes, self.leader = nodes, leader
        self.ended, self.failures, self.error = [], [], None
        self.can_end = asyncio.Event()
        self.can_end.set()
        self.step_down = StepDown(
            leader.node, nodes.loop, end_leadership=self.end_leadership, on_fatal=self.failures.append
        )

    async def end_leadership(self, _candidates):
        self.ended.append(self.leader.node.term)
        await self.can_end.wait()
        if self.error is not None:
            raise self.error

    def begin(self, *, seconds=1.0):
        self.step_down.begin()
        self.nodes.move(seconds)

    def request(self, node_id, *, seconds=1.0):
        """Return the reply that an operator gets to this request."""
        answers = []
        self.step_down.request(node_id, answers.append)
        self.nodes.move(seconds)
        return answers

    def stop(self):
        self.nodes.loop.run_task(self.step_down.stop())


@pytest.fixture
def three():
    """Return a cluster of three nodes that has a leader."""
    nodes = Nodes(MovedLoop(), "abc")
    nodes.leader()
    nodes.move(1)
    return nodes


def test_transfer_to_a_member_that_needs_a_snapshot_is_refused_without_an_outage():
    nodes = Nodes(MovedLoop(), "abc", trailing=TrailingBounds(2))
    leader = nodes.leader()
    name = nodes.followers(leader)[0].me.node_id
    nodes.cut(name)
    for number in range(20):
        leader.propose(str(number))
        nodes.move(0.02)
    leader.node.trim(leader.node.last_applied)
    leader.snapshots.can_create = False
    nodes.heal()
    nodes.move(3)
    scene = Scene(nodes, leader)
    assert name not in scene.step_down.candidates()
    assert (scene.request(name), scene.ended) == ([f'node "{name}" is still catching up'], [])


def test_leader_finishes_its_work_transfers_leadership_and_becomes_a_follower(three):
    old = three.leader()
    scene = Scene(three, old)
    scene.begin()
    assert scene.ended == [1]
    assert three.leader() is not old
    assert old.told[-1] == "lost"
    scene.stop()
    assert scene.failures == []


@pytest.mark.slow
def test_leader_that_stepped_down_for_a_damaged_message_waits_before_it_does_so_again(three):
    """Without the pause, leadership would rotate endlessly if every node's copy of the message is damaged."""
    old = three.leader()
    scene = Scene(three, old)
    scene.begin()
    while three.leader() is not old:
        three.loop.run_task(three.leader().node.transfer(0.0, keep_running=True))
        three.move(3)
    scene.begin()
    assert len(scene.ended) == 1
    three.move(PAUSE_S)
    scene.begin()
    assert len(scene.ended) == 2
    assert three.leader() is not old
    scene.stop()


def test_leader_stays_if_no_other_node_is_reachable_and_caught_up(three):
    leader = three.leader()
    three.cut(leader.me.node_id)
    three.move(3)
    lone = Nodes(MovedLoop(), "ab", of="a")
    lone.leader()
    lone["b"].node.set_hello_targets(["a"])
    lone.move(1)
    lone["a"].node._replica.set_learners([lone["b"].me])
    assert [peer.is_up for peer in lone["a"].node.statistics().peers] == [True]
    for scene in (Scene(three, leader), Scene(lone, lone["a"])):
        scene.begin(seconds=0.1)
        assert scene.ended == []


def test_step_down_is_abandoned_if_the_leadership_has_already_ended(three):
    old = three.leader()
    scene = Scene(three, old)
    scene.can_end.clear()
    scene.begin(seconds=0.0)
    old.node._replica.resign()
    three.move(5)
    leader = three.leader()
    term = leader.node.term
    scene.can_end.set()
    scene.begin(seconds=3.0)
    assert three.leader() is leader
    assert leader.node.term == term


def test_no_step_down_happens_after_the_node_stops(three):
    leader = three.leader()
    scene = Scene(three, leader)
    scene.can_end.clear()
    scene.begin(seconds=0.0)
    scene.stop()
    scene.can_end.set()
    scene.begin()
    assert scene.ended == [1]
    assert three.leader() is leader


def test_failure_during_a_step_down_stops_the_node(three):
    scene = Scene(three, three.leader())
    scene.error = OSError("no space left on device")
    scene.begin()
    assert [str(error) for error in scene.failures] == ["no space left on device"]


def test_operator_can_transfer_leadership_to_a_named_node(three):
    for _ in range(2):
        for name in "abc":
            old = three.leader()
            scene = Scene(three, old)
            assert scene.request(name) == [None]
            assert three.leader() is three[name]
            assert len(scene.ended) == (old is not three[name])
            assert scene.failures == []


def test_transfer_without_a_node_id_picks_any_other_node(three):
    old = three.leader()
    assert Scene(three, old).request("") == [None]
    assert three.leader() is not old


def test_refused_transfer_gives_the_reason_and_keeps_the_leader(three):
    leader = three.leader()
    away, other = three.followers(leader)
    assert Scene(three, other).request(leader.me.node_id) == [NOT_LEADER]
    scene = Scene(three, leader)
    assert scene.request("unknown") == ["it is no member of the cluster"]
    three.cut(away.me.node_id)
    three.move(3)
    assert scene.request(away.me.node_id) == ["it cannot be reached"]
    for number in range(SUCCESSOR_LAG_MAX + 2):
        leader.propose(str(number))
    late = f"{SUCCESSOR_LAG_MAX + 2} log entries are missing there, allowed: {SUCCESSOR_LAG_MAX}"
    assert scene.request(other.me.node_id, seconds=0.0) == [late]
    three.move(1)
    scene.can_end.clear()
    assert scene.request(other.me.node_id, seconds=0.0) == []
    assert scene.request("", seconds=0.0) == ["leadership is being handed over already"]
    scene.stop()
    assert scene.request("") == [NOT_LEADER]
    three.cut(other.me.node_id)
    three.move(0.1)
    assert three.leader() is leader


def test_transfer_reports_a_leadership_that_was_lost_in_the_meantime(three):
    old = three.leader()
    scene = Scene(three, old)
    scene.can_end.clear()
    answers = []
    scene.step_down.request("", answers.append)
    three.move(0.0)
    old.node._replica.resign()
    three.move(5)
    scene.can_end.set()
    three.move(0.0)
    assert answers == [LEADERSHIP_LOST]


@pytest.mark.spec("O609")
def test_transfer_to_a_follower_with_a_full_disk_is_refused(three):
    leader = three.leader()
    scene = Scene(three, leader)
    for follower in three.followers(leader):
        follower.has_space = False
        follower.node.set_space(SpaceLevel.FULL, 1)
    three.move(1)
    first, second = sorted(follower.me.node_id for follower in three.followers(leader))
    assert scene.request(first) == [f'the disk is full on "{first}"']
    assert scene.request("") == [f'the disk is full on "{first}", "{second}"']
    assert (scene.ended, three.leader()) == ([], leader)


@pytest.mark.spec("O962")
@pytest.mark.parametrize("short", [0, 1])
def test_follower_that_is_short_of_space_is_the_last_candidate(three, short):
    leader = three.leader()
    follower = three.followers(leader)[short]
    follower.has_space = True
    follower.node.set_space(SpaceLevel.LOW, 1)
    three.move(1)
    assert Scene(three, leader).step_down.candidates()[1:] == [follower.me.node_id]


@pytest.mark.spec("O565", "O569")
def test_leader_steps_down_only_after_a_lasting_database_failure():
    loop, told, store = MovedLoop(), [], SimpleNamespace(write_error="")
    watch = database_watch(loop, store, SimpleNamespace(begin=told.append))
    watch.run_now()
    store.write_error = "sql: gone"
    loop.move(DATABASE_CHECK_S * (FAILED_CHECKS_MAX - 1))
    store.write_error = ""
    loop.move(DATABASE_CHECK_S)
    store.write_error = "sql: gone"
    assert told == []
    loop.move(DATABASE_CHECK_S * FAILED_CHECKS_MAX)
    assert len(told) == 1
    watch.stop()
    loop.move(10 * DATABASE_CHECK_S)
    assert len(told) == 1


@pytest.mark.spec("O962")
def test_only_a_serving_leader_finds_a_current_member_and_only_among_the_named_ones(three):
    leader = three.leader()
    first, second = (follower.me.node_id for follower in three.followers(leader))
    scene = Scene(three, leader)
    three.cut(first)
    three.move(3)
    assert [scene.step_down.current_member(names) for names in ([], [first], [first, second])] == ["", "", second]
    scene.step_down.transfer_to(second, "of a test")
    assert scene.step_down.current_member([second]) == ""
    three.move(1)
    assert (three.leader().me.node_id, scene.step_down.current_member([second])) == (second, "")
