"""Covers server/cluster/step_down.py: when a leader transfers leadership, and to which node (B238)."""

import asyncio

import pytest

from raft.consensus.admission import LEADERSHIP_LOST, NOT_LEADER
from raft.space import SpaceLevel
from server.cluster.step_down import PAUSE_S, SUCCESSOR_LAG_MAX, StepDown
from tests.unit.raft.conftest import FakeLoop
from tests.unit.raft.nodes import Nodes


class Scene:
    """A leader and its handling of unreadable messages. The nodes' clock advances only when a test advances it."""

    def __init__(self, nodes, leader):
        self.nodes, self.leader = nodes, leader
        self.ended, self.failures = [], []
        self.can_end = asyncio.Event()
        self.can_end.set()
        self.step_down = StepDown(leader.node, self, end_leadership=self.end_leadership, on_fatal=self.failures.append)

    def time(self):
        return self.nodes.loop.now

    def create_task(self, coroutine):
        return asyncio.get_running_loop().create_task(coroutine)

    async def end_leadership(self):
        self.ended.append(self.leader.node.term)
        await self.can_end.wait()

    async def begin(self, *, seconds=1.0):
        self.step_down.begin()
        await self.turns(seconds)

    async def request(self, node_id, *, seconds=1.0):
        """Return the reply that an operator gets to this request."""
        answers = []
        self.step_down.request(node_id, answers.append)
        await self.turns(seconds)
        return answers

    async def turns(self, seconds):
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        self.nodes.move(seconds)
        for _ in range(5):
            await asyncio.sleep(0)


@pytest.fixture
def three():
    """Three nodes, one of which leads."""
    nodes = Nodes(FakeLoop(), "abc")
    nodes.leader()
    nodes.move(1)
    return nodes


@pytest.mark.asyncio
async def test_another_one_leads(three):
    """Operations in flight finish first, and the node continues as a follower."""
    old = three.leader()
    scene = Scene(three, old)
    await scene.begin()
    assert scene.ended == [1]
    assert three.leader() is not old
    assert old.told[-1] == "lost"
    await scene.step_down.stop()
    assert scene.failures == []


@pytest.mark.asyncio
async def test_once_in_a_while(three):
    """If all copies are damaged leadership does not go round: the pause doubles."""
    old = three.leader()
    scene = Scene(three, old)
    await scene.begin()
    while three.leader() is not old:
        await three.leader().node.transfer(0.0, keep_running=True)
        three.move(3)
    await scene.begin()
    assert len(scene.ended) == 1
    three.move(PAUSE_S)
    await scene.begin()
    assert len(scene.ended) == 2
    assert three.leader() is not old
    await scene.step_down.stop()


@pytest.mark.asyncio
async def test_nobody_who_could_lead(three):
    """Nodes that are unreachable or have not caught up are not candidates, so the leadership continues."""
    leader = three.leader()
    three.cut(leader.me.node_id)
    three.move(3)
    lone = Nodes(FakeLoop(), "ab", of="a")
    lone.leader()
    lone["b"].node.set_hello_targets(["a"])
    lone.move(1)
    lone["a"].node._core.set_learners([lone["b"].me])
    assert [peer.is_up for peer in lone["a"].node.statistics().peers] == [True]
    for scene in (Scene(three, leader), Scene(lone, lone["a"])):
        await scene.begin(seconds=0.1)
        assert scene.ended == []


@pytest.mark.asyncio
async def test_leadership_that_is_over_meanwhile(three):
    """The next one of the same node is not given away for it."""
    old = three.leader()
    scene = Scene(three, old)
    scene.can_end.clear()
    await scene.begin(seconds=0.0)
    old.node._core.resign()
    three.move(5)
    leader = three.leader()
    term = leader.node.term
    scene.can_end.set()
    await scene.begin(seconds=3.0)
    assert three.leader() is leader
    assert leader.node.term == term


@pytest.mark.asyncio
async def test_end_of_the_node_ends_it(three):
    """Nothing is handed over by what has been stopped, nor begun afterwards."""
    leader = three.leader()
    scene = Scene(three, leader)
    scene.can_end.clear()
    await scene.begin(seconds=0.0)
    await scene.step_down.stop()
    scene.can_end.set()
    await scene.begin()
    assert scene.ended == [1]
    assert three.leader() is leader


@pytest.mark.asyncio
async def test_failure_ends_the_node(three):
    """The reason for the failure is reported."""
    scene = Scene(three, three.leader())

    async def fail():
        raise OSError("no space left on device")

    scene.step_down._end_leadership = fail
    await scene.begin()
    assert [str(error) for error in scene.failures] == ["no space left on device"]


@pytest.mark.asyncio
async def test_operator_names_the_next_leader(three):
    """Leadership can be transferred repeatedly to any named node, and each leadership ends in an orderly way."""
    for _ in range(2):
        for name in "abc":
            old = three.leader()
            scene = Scene(three, old)
            assert await scene.request(name) == [None]
            assert three.leader() is three[name]
            assert len(scene.ended) == (old is not three[name])
            assert scene.failures == []


@pytest.mark.asyncio
async def test_operator_names_nobody(three):
    """Any other node will do."""
    old = three.leader()
    assert await Scene(three, old).request("") == [None]
    assert three.leader() is not old


@pytest.mark.asyncio
async def test_operator_is_refused(three):
    """The leadership continues, and the reply gives the reason."""
    leader = three.leader()
    away, other = three.followers(leader)
    assert await Scene(three, other).request(leader.me.node_id) == [NOT_LEADER]
    scene = Scene(three, leader)
    assert await scene.request("unknown") == ["it is no member of the cluster"]
    three.cut(away.me.node_id)
    three.move(3)
    assert await scene.request(away.me.node_id) == ["it cannot be reached"]
    for number in range(SUCCESSOR_LAG_MAX + 2):
        leader.propose(str(number))
    late = f"{SUCCESSOR_LAG_MAX + 2} log entries are missing there, allowed: {SUCCESSOR_LAG_MAX}"
    assert await scene.request(other.me.node_id, seconds=0.0) == [late]
    three.move(1)
    scene.can_end.clear()
    assert await scene.request(other.me.node_id, seconds=0.0) == []
    assert await scene.request("", seconds=0.0) == ["leadership is being handed over already"]
    await scene.step_down.stop()
    assert await scene.request("") == [NOT_LEADER]
    three.cut(other.me.node_id)
    three.move(0.1)
    assert three.leader() is leader


@pytest.mark.asyncio
async def test_operator_hears_of_a_leadership_that_was_lost(three):
    """The next leader is then not the result of the requested transfer."""
    old = three.leader()
    scene = Scene(three, old)
    scene.can_end.clear()
    answers = []
    scene.step_down.request("", answers.append)
    await scene.turns(0.0)
    old.node._core.resign()
    three.move(5)
    scene.can_end.set()
    await scene.turns(0.0)
    assert answers == [LEADERSHIP_LOST]


@pytest.mark.asyncio
async def test_transfer_to_a_full_follower_is_refused(three):
    """O609: the refusal names the disk, and the leadership is not interrupted."""
    leader = three.leader()
    scene = Scene(three, leader)
    for follower in three.followers(leader):
        follower.node.set_space(SpaceLevel.FULL, 1, claim_space=lambda _size: False)
    three.move(1)
    first, second = sorted(follower.me.node_id for follower in three.followers(leader))
    assert await scene.request(first) == [f'the disk is full on "{first}"']
    assert await scene.request("") == [f'the disk is full on "{first}", "{second}"']
    assert (scene.ended, three.leader()) == ([], leader)
