"""Covers raft/node/leader_role.py and `transfer` in raft/node/node.py: orderly leadership transfer."""

import pytest

from raft.engine import Timing
from raft.errors import NotLeaderError
from raft.node.leader_role import LeadershipTransfer
from raft.node.proposals import Applied
from tests.unit.raft.nodes import Nodes, begun, result
from tests.unit.raft.replicas import Replicas, member, success

LONG_S = 10.0


class TestChoice:
    """Raft dissertation, section 3.10: which member is asked to take over, and when."""

    def hand_over(self, names="abc"):
        replicas = Replicas(names)
        a = replicas.elect("a")
        replicas.move(0.5)
        a.propose("x")
        replicas.queue.clear()
        attempt = LeadershipTransfer(a.replica, a)
        return replicas, a, attempt

    def answer(self, a, *names):
        """These have everything, which then is committed."""
        for name in names:
            a.receive(name, success(1, a.consensus.last_index + 1, a.replica.sender.find(member(name)).round))
        a.sync()
        a.replica.tick()

    def test_member_that_has_everything_is_asked(self):
        """A member is asked only once it has every entry and all are committed. No second member is asked."""
        _, a, attempt = self.hand_over("abcde")
        assert attempt.successor() is None
        self.answer(a, "c")
        assert a.consensus.commit_index < a.consensus.last_index
        assert attempt.successor() is None
        self.answer(a, "d")
        assert attempt.successor() in (member("c"), member("d"))
        attempt.is_requested = True
        assert attempt.successor() is None

    def test_member_that_is_not_up_is_not_asked(self):
        """The request would be lost."""
        replicas, a, attempt = self.hand_over()
        self.answer(a, "b")
        replicas.cut("b")
        assert attempt.successor() is None

    def test_only_the_named_member_is_asked(self):
        """Others may have everything before it."""
        replicas, a, _ = self.hand_over()
        attempt = LeadershipTransfer(a.replica, a, node_id="c")
        self.answer(a, "b")
        assert attempt.successor() is None
        self.answer(a, "c")
        assert attempt.successor() == member("c")
        assert attempt.has_eligible_member
        replicas.cut("c")
        assert not LeadershipTransfer(a.replica, a, node_id="c").has_eligible_member

    def test_learner_is_not_asked(self):
        """It may not stand."""
        replicas, a, attempt = self.hand_over()
        replicas.start("d", replicas["b"].log)
        a.replica.set_learners([member("d")])
        a.replica.tick()
        self.answer(a, "b", "d")
        replicas.cut("b")
        assert attempt.successor() is None

    def test_leader_that_lost_its_role_asks_nobody(self):
        """There is nothing to hand over any more."""
        _, a, attempt = self.hand_over()
        self.answer(a, "b")
        a.consensus.term_seen(member("c"), 7)
        assert attempt.successor() is None


def test_another_leads_at_once(three):
    """O235: no election timeout passes, and nothing acknowledged is lost."""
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


def test_entries_under_way_are_committed_first(three):
    """Earlier proposals are in the successor's log. A slow follower is either awaited or skipped."""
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


def test_no_proposals_meanwhile_nor_afterwards(three):
    """During an orderly shutdown, the log must not grow ahead of the successor's."""
    leader = three.leader()
    three.cut(leader.me.node_id)
    task = begun(three.loop, leader.node.transfer(0.05))
    with pytest.raises(NotLeaderError):
        leader.propose("x")
    three.move(0.1)
    result(task)
    with pytest.raises(NotLeaderError):
        leader.propose("y")


def test_nobody_to_hand_over_to(loop, three):
    """O235: a single node returns at once.

    A leader whose peers are unreachable returns after the timeout, still as leader.
    """
    lone = Nodes(loop, "a", of="a").leader()
    leader = three.leader()
    three.cut(leader.me.node_id)
    three.move(0.1)
    assert not result(begun(three.loop, lone.node.transfer(1000.0)))
    assert not three.loop.run_task(leader.node.transfer(0.02))


def test_follower_has_nothing_to_hand_over(three):
    """It leads not, so another may: there is nothing to wait for."""
    assert result(begun(three.loop, three.followers(three.leader())[0].node.transfer(1000.0)))


def test_leader_is_not_confirmed_once_it_has_asked(three):
    """B401; Raft dissertation, section 6.4.1: the others need not wait for the lease, so the leader cannot use it.

    In this test, every message that would notify the old leader of the new one is lost.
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


def test_request_that_is_lost_leaves_the_leader_in_place(three):
    """The owner is notified that no member took over, and the cluster has one leader."""
    leader = three.leader()
    for machine in three.followers(leader):
        three.cuts.add((leader.me.node_id, machine.me.node_id))
    assert not three.loop.run_task(leader.node.transfer(0.02))
    assert leader.node.role.name == "LEADER"
    three.heal()
    three.move(5)
    assert sum(machine.node.role.name == "LEADER" for machine in three.machines.values()) == 1


class TestStaying:
    """A leader that lets another one lead and goes on as a follower."""

    def hand_over(self, nodes, leader, *, timeout_s=LONG_S, seconds=1.0):
        task = begun(nodes.loop, leader.node.transfer(timeout_s, keep_running=True))
        nodes.move(seconds)
        assert result(task)
        nodes.move(0.01)

    def test_another_leads_and_it_can_lead_again(self, three):
        """It counts as before, and takes proposals when it is elected again."""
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

    def test_it_leads_no_more_though_nobody_took_over(self, three):
        """It was asked to let others lead: they elect one when they hear no leader any more."""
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

    def test_node_that_is_closed_meanwhile_takes_no_proposals(self, three):
        """Its end is the end."""
        leader = three.leader()
        task = begun(three.loop, leader.node.transfer(LONG_S, keep_running=True))
        leader.node.fail(OSError("no space left on device"))
        result(task)
        with pytest.raises(NotLeaderError):
            leader.node.propose([b"x"], lambda outcome: None)

    def test_others_are_elected_before_it_stands_again(self, three):
        """Its term is the highest, so it would win most elections against them."""
        leader = three.leader()
        for _ in range(10):
            leader.node._replica.resign()
            three.move(2.5)
            assert three.leader() is not leader
            leader = three.leader()

    def test_lone_node_begins_anew(self, loop):
        """There is nobody else, so it is elected again, with all that belongs to a new leadership."""
        nodes = Nodes(loop, "a", of="a")
        leader = nodes.leader()
        self.hand_over(nodes, leader, timeout_s=0.02, seconds=0.02)
        nodes.move(2)
        assert leader.told == [("leading", 1), "lost", ("leading", leader.node.term)]
        leader.propose("x")
        nodes.move(0.1)
        assert leader.data == ["x"]
