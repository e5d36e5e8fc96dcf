"""Covers raft/node/leader_role.py and `transfer` in raft/node/node.py: orderly leadership transfer."""

import pytest

from raft.engine import Timing
from raft.errors import NotLeaderError
from raft.node.leader_role import LeadershipTransfer
from raft.node.proposals import Applied
from tests.unit.raft.nodes import Nodes, begun, result
from tests.unit.raft.replicas import Replicas, member, success

LONG_S = 10.0


class TestChoiceOfSuccessor:
    """The leader chooses its successor as in the Raft dissertation, section 3.10."""

    def hand_over(self, names="abc"):
        replicas = Replicas(names)
        a = replicas.elect("a")
        replicas.move(0.5)
        a.propose("x")
        replicas.queue.clear()
        attempt = LeadershipTransfer(a.replica, a)
        return replicas, a, attempt

    def answer(self, a, *names):
        """Let these members acknowledge all entries, which commits them."""
        for name in names:
            a.receive(name, success(1, a.consensus.last_index + 1, a.replica.sender.find(member(name)).round))
        a.sync()
        a.replica.tick()

    def test_one_member_is_chosen_once_it_has_every_entry(self):
        _, a, attempt = self.hand_over("abcde")
        assert attempt.successor() is None
        self.answer(a, "c")
        assert a.consensus.commit_index < a.consensus.last_index
        assert attempt.successor() is None
        self.answer(a, "d")
        assert attempt.successor() in (member("c"), member("d"))
        attempt.is_requested = True
        assert attempt.successor() is None

    def test_unreachable_member_is_not_chosen(self):
        replicas, a, attempt = self.hand_over()
        self.answer(a, "b")
        replicas.cut("b")
        assert attempt.successor() is None

    def test_only_the_named_member_is_chosen(self):
        replicas, a, _ = self.hand_over()
        attempt = LeadershipTransfer(a.replica, a, node_id="c")
        self.answer(a, "b")
        assert attempt.successor() is None
        self.answer(a, "c")
        assert attempt.successor() == member("c")
        assert attempt.has_eligible_member
        replicas.cut("c")
        assert not LeadershipTransfer(a.replica, a, node_id="c").has_eligible_member

    def test_learner_is_not_chosen(self):
        replicas, a, attempt = self.hand_over()
        replicas.start("d", replicas["b"].log)
        a.replica.set_learners([member("d")])
        a.replica.tick()
        self.answer(a, "b", "d")
        replicas.cut("b")
        assert attempt.successor() is None

    def test_deposed_leader_chooses_no_successor(self):
        _, a, attempt = self.hand_over()
        self.answer(a, "b")
        a.consensus.term_seen(member("c"), 7)
        assert attempt.successor() is None


@pytest.mark.spec("O235")
def test_successor_leads_without_an_election_timeout(three):
    leader = three.leader()
    leader.propose("x")
    task = begun(three.loop, leader.node.transfer(LONG_S))
    three.move(0.1)
    assert result(task)
    assert not leader.node.is_serving
    assert [told for told in leader.told[1:] if told != "held"] == [("x", Applied(b"x")), "lost"]
    new = three.leader()
    assert new is not leader
    assert (new.node.term, new.data) == (2, ["x"])


def test_entries_in_flight_are_committed_before_the_transfer(three):
    leader = three.leader()
    for follower in three.followers(leader):
        follower.disk.is_held = True
    leader.propose("x", "y")
    task = begun(three.loop, leader.node.transfer(LONG_S))
    three.move(0.2)
    assert leader.node.is_serving
    three.followers(leader)[1].disk.release()
    three.move(0.2)
    assert result(task)
    assert [told for told in leader.told[1:] if isinstance(told, tuple)] == [("x", Applied(b"x")), ("y", Applied(b"y"))]


def test_proposals_are_refused_during_and_after_a_transfer_for_shutdown(three):
    leader = three.leader()
    three.cut(leader.me.node_id)
    task = begun(three.loop, leader.node.transfer(0.05))
    with pytest.raises(NotLeaderError):
        leader.propose("x")
    three.move(0.1)
    result(task)
    with pytest.raises(NotLeaderError):
        leader.propose("y")


@pytest.mark.spec("O235")
def test_leadership_transfer_fails_without_a_reachable_successor(loop, three):
    """It fails at once on a single node, and after the timeout if the leader's peers are unreachable."""
    lone = Nodes(loop, "a", of="a").leader()
    leader = three.leader()
    three.cut(leader.me.node_id)
    three.move(0.1)
    assert not result(begun(three.loop, lone.node.transfer(1000.0)))
    assert not three.loop.run_task(leader.node.transfer(0.02))


def test_transfer_on_a_follower_returns_at_once(three):
    assert result(begun(three.loop, three.followers(three.leader())[0].node.transfer(1000.0)))


@pytest.mark.spec("B401")
def test_leader_gives_up_its_lease_when_it_requests_the_transfer(three):
    """Voters do not wait for the lease in a leadership transfer (Raft dissertation, section 6.4.1).

    Two leaders must never serve at once, even if the old one receives no further messages.
    """
    leader = three.leader()
    task = begun(three.loop, leader.node.transfer(LONG_S))
    for machine in three.followers(leader):
        three.cuts.add((machine.me.node_id, leader.me.node_id))
    for _ in range(50):
        three.move(0.01)
        sure = [machine for machine in three.machines.values() if machine.node.is_serving and machine.node.is_confirmed]
        assert len(sure) <= 1
    assert three.followers(leader)[0].node.term == 2
    three.move(Timing().quorum_silence_s + 1)
    assert result(task)


def test_lost_transfer_request_leaves_the_leader_in_place(three):
    leader = three.leader()
    for machine in three.followers(leader):
        three.cuts.add((leader.me.node_id, machine.me.node_id))
    assert not three.loop.run_task(leader.node.transfer(0.02))
    assert leader.node.role.name == "LEADER"
    three.heal()
    three.move(5)
    assert sum(machine.node.role.name == "LEADER" for machine in three.machines.values()) == 1


class TestTransferWithoutShutdown:
    """The leader transfers its leadership and continues as a follower."""

    def hand_over(self, nodes, leader, *, timeout_s=LONG_S, seconds=1.0):
        task = begun(nodes.loop, leader.node.transfer(timeout_s, keep_running=True))
        nodes.move(seconds)
        assert result(task)
        nodes.move(0.01)

    def test_former_leader_can_be_elected_again(self, three):
        old = three.leader()
        self.hand_over(three, old)
        new = three.leader()
        assert new is not old
        assert new.node.term == 2
        new.propose("x")
        three.move(0.5)
        assert old.data == ["x"]
        three.cut(next(follower for follower in three.followers(new) if follower is not old).me.node_id)
        self.hand_over(three, new)
        assert three.leader() is old
        old.propose("y")
        three.move(0.5)
        assert new.data == ["x", "y"]

    def test_leader_steps_down_even_if_the_transfer_fails(self, three):
        leader = three.leader()
        term = leader.node.term
        for machine in three.followers(leader):
            three.cuts.add((leader.me.node_id, machine.me.node_id))
        self.hand_over(three, leader, timeout_s=0.02, seconds=0.02)
        assert leader.node.role.name == "FOLLOWER"
        assert leader.told[-1] == "lost"
        three.heal()
        three.move(5)
        assert three.leader().node.term > term

    def test_node_that_fails_during_the_transfer_accepts_no_proposals(self, three):
        leader = three.leader()
        task = begun(three.loop, leader.node.transfer(LONG_S, keep_running=True))
        leader.node.fail(OSError("no space left on device"))
        result(task)
        with pytest.raises(NotLeaderError):
            leader.node.propose([b"x"], lambda outcome: None)

    def test_resigned_leader_lets_others_be_elected_first(self, three):
        """The former leader has the highest term, so it would otherwise win most elections."""
        leader = three.leader()
        for _ in range(10):
            leader.node._replica.resign()
            three.move(2.5)
            assert three.leader() is not leader
            leader = three.leader()

    def test_single_node_is_elected_again_in_a_new_term(self, loop):
        nodes = Nodes(loop, "a", of="a")
        leader = nodes.leader()
        self.hand_over(nodes, leader, timeout_s=0.02, seconds=0.02)
        nodes.move(2)
        assert leader.told == [("leading", 1), "lost", ("leading", leader.node.term)]
        leader.propose("x")
        nodes.move(0.1)
        assert leader.data == ["x"]
