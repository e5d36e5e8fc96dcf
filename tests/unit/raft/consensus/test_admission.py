"""Covers raft/consensus/admission.py: joining, adding, replacing and removing members, with complete nodes."""

from itertools import pairwise

import pytest

from raft.consensus.admission import (
    APPEARANCE_TIMEOUT_S,
    INVALID_ID,
    LEADERSHIP_LOST,
    LEARNER_LAG_MAX,
    LEARNER_TIMEOUT_S,
    NO_QUORUM,
    NOT_LEADER,
    ONLY_NODE,
    REMOVED,
)
from raft.engine import CONFIGURATION, Role
from raft.journal.log import Log
from raft.journal.trailing import TrailingBounds
from raft.membership import Member, decode_configuration
from tests.unit.raft.nodes import Nodes, other_journal
from tests.unit.raft.replicas import member


class Told:
    """Records the replies to a membership request: None for success, or the reason for a refusal."""

    def __init__(self):
        self.answers = []

    def __call__(self, answer):
        self.answers.append(answer)


def newcomer(nodes, name, *, me=None, log=()):
    """Start a new node that sends hellos to all other nodes."""
    machine = nodes.start(name, log, me=me)
    machine.node.set_hello_targets([node_id for node_id in nodes.machines if node_id != name])
    nodes.move(0.6)
    return machine


class TestJoining:
    """O403."""

    def test_node_that_requests_to_join_gets_the_log_and_becomes_a_member(self, three):
        leader, told = three.leader(), Told()
        leader.propose("x")
        new = newcomer(three, "d")
        leader.node.admit(new.me, told)
        assert told.answers == [None]
        three.move(2)
        assert {machine.names for machine in three.machines.values()} == {"abcd"}
        assert new.data == ["x"]
        assert not new.node.is_new

    def test_new_node_is_not_a_member_until_it_has_caught_up(self, three):
        """Commits must not wait for a node that is far behind (Raft dissertation, section 4.2.1)."""
        leader, told = three.leader(), Told()
        for number in range(LEARNER_LAG_MAX + 20):
            leader.propose(str(number))
            three.move(0.01)
        new = newcomer(three, "d")
        new.disk.is_held = True
        leader.node.admit(new.me, told)
        three.move(2)
        assert leader.names == "abc"
        leader.propose("meanwhile")
        three.move(0.5)
        assert leader.data[-1] == "meanwhile"
        new.disk.release()
        three.move(2)
        assert leader.names == "abcd"
        assert new.data == leader.data

    def test_new_node_installs_a_snapshot_before_it_becomes_a_member(self, loop):
        nodes = Nodes(loop, "abc", trailing=TrailingBounds(0, 0))
        leader = nodes.leader()
        for number in range(LEARNER_LAG_MAX + 20):
            leader.propose(str(number))
            nodes.move(0.01)
        nodes.move(0.5)
        for machine in nodes.machines.values():
            machine.node.trim(machine.node.last_applied)
        new = newcomer(nodes, "d")
        leader.node.admit(new.me, Told())
        nodes.move(5)
        assert len(new.snapshots.installed) == 1
        assert (leader.names, new.names, new.data == leader.data) == ("abcd", "abcd", True)

    def test_repeated_join_requests_change_nothing(self, three):
        leader = three.leader()
        new = newcomer(three, "d")
        for _ in range(3):
            leader.node.admit(new.me, Told())
            three.move(0.5)
        told = Told()
        leader.node.admit(three.followers(leader)[0].me, told)
        three.move(1)
        assert (leader.names, told.answers) == ("abcd", [None])

    def test_follower_refuses_a_join_request(self, three):
        leader, told = three.leader(), Told()
        three.followers(leader)[0].node.admit(member("d"), told)
        assert told.answers == [NOT_LEADER]

    @pytest.mark.slow
    def test_leader_abandons_a_joining_node_that_stops_responding(self, three):
        leader = three.leader()
        for number in range(LEARNER_LAG_MAX + 20):
            leader.propose(str(number))
            three.move(0.01)
        new = newcomer(three, "d")
        new.disk.is_held = True
        leader.node.admit(new.me, Told())
        three.move(0.5)
        three.stop("d")
        three.move(LEARNER_TIMEOUT_S + 10)
        assert leader.names == "abc"
        assert not leader.node.statistics().peers[2:]

    def test_two_nodes_that_join_at_once_both_become_members(self, three):
        leader = three.leader()
        for name in "de":
            leader.node.admit(newcomer(three, name).me, Told())
        three.move(4)
        assert {machine.names for machine in three.machines.values()} == {"abcde"}


class TestReplacingAMemberThatLostItsJournal:
    def test_member_that_lost_its_journal_is_removed_and_added_again(self, three):
        """Otherwise the leader would still count the member's acknowledgements of entries that it no longer has."""
        leader = three.leader()
        leader.propose("x")
        three.move(0.5)
        victim = three.followers(leader)[0]
        name = victim.me.node_id
        three.stop(name)
        three.move(5)
        new = newcomer(three, name, me=other_journal(name))
        told = Told()
        leader.node.admit(new.me, told)
        three.move(5)
        commands = [entry.command for entry in leader.node._log]
        changes = [decode_configuration(command[1:]).members for command in commands if command[:1] == CONFIGURATION]
        del changes[1]  # the leadership begins with the same members
        assert [len(members) for members in changes] == [3, 2, 3]
        assert told.answers == [None]
        assert changes[-1] == tuple(sorted([*(m for m in changes[0] if m.node_id != name), new.me]))
        for first, second in pairwise(changes):
            assert len(set(first) ^ set(second)) == 1
        assert new.data == ["x"]

    def test_member_is_not_replaced_while_it_is_running(self, three):
        leader, told = three.leader(), Told()
        victim = three.followers(leader)[0]
        leader.node.admit(other_journal(victim.me.node_id), told)
        three.move(2)
        assert told.answers == [f'another running node has the id "{victim.me.node_id}"']
        assert victim.me in leader.node.configuration.members

    def test_second_process_does_not_evict_a_running_member(self, three):
        """A second process starts by mistake with a cluster member's ID and an empty directory, and is refused."""
        leader, told = three.leader(), Told()
        victim = three.followers(leader)[0]
        name = victim.me.node_id
        twin = newcomer(three, name, me=other_journal(name))
        leader.node.admit(twin.me, told)
        three.move(5)
        assert victim.me in leader.node.configuration.members
        assert told.answers == [f'another running node has the id "{name}"']

    def test_acknowledgements_from_a_lost_journal_do_not_count_for_the_new_one(self, three):
        leader = three.leader()
        victim = three.followers(leader)[0]
        three.stop(victim.me.node_id)
        new = newcomer(three, victim.me.node_id, me=other_journal(victim.me.node_id))
        other = next(machine for machine in three.followers(leader) if machine is not new)
        three.cut(other.me.node_id)
        new.disk.is_held = True
        before = leader.node.statistics().commit_index
        leader.propose("x")
        three.move(0.3)
        assert leader.node.statistics().commit_index == before


class TestAdding:
    """O430 to O434."""

    def test_adding_a_running_node_is_answered_when_the_change_is_committed(self, three):
        leader, told = three.leader(), Told()
        new = newcomer(three, "d")
        leader.node.add_node("d", told)
        assert told.answers == []
        three.move(3)
        assert told.answers == [None]
        assert {machine.names for machine in three.machines.values()} == {"abcd"}
        assert leader.node.configuration.find("d") == new.me

    def test_leader_waits_briefly_for_an_added_node_to_start(self, three):
        leader, told = three.leader(), Told()
        leader.node.add_node("d", told)
        three.move(APPEARANCE_TIMEOUT_S / 2)
        assert (leader.names, told.answers) == ("abc", [])
        new = newcomer(three, "d")
        three.move(3)
        assert (leader.node.configuration.find("d"), told.answers) == (new.me, [None])

    @pytest.mark.spec("O430")
    def test_node_that_is_added_before_it_runs_joins_once_it_starts(self, three):
        """Until the node starts, the cluster's configuration holds a placeholder with its ID."""
        leader, told = three.leader(), Told()
        leader.node.add_node("d", told)
        three.move(APPEARANCE_TIMEOUT_S + 2)
        assert told.answers == [None]
        assert leader.node.configuration.find("d") == Member("d", "")
        leader.propose("x")
        three.move(0.5)
        assert leader.data == ["x"]
        new = newcomer(three, "d")
        three.move(4)
        assert leader.node.configuration.find("d") == new.me
        assert new.data == ["x"]

    def test_joining_node_replaces_its_placeholder(self, three):
        leader = three.leader()
        leader.node.add_node("d", Told())
        three.move(APPEARANCE_TIMEOUT_S + 2)
        new = newcomer(three, "d")
        told = Told()
        leader.node.admit(new.me, told)
        three.move(3)
        assert (told.answers, leader.node.configuration.find("d")) == ([None], new.me)

    def test_single_node_keeps_leading_after_a_request_to_add_an_absent_node(self, loop):
        """Adding a node that is not running would raise the quorum to two, and no leader could be elected again."""
        nodes = Nodes(loop, "a", of="a")
        leader, told = nodes.leader(), Told()
        leader.node.add_node("b", told)
        nodes.move(APPEARANCE_TIMEOUT_S + 10)
        new = newcomer(nodes, "b")
        nodes.move(10)
        assert leader.node.role is Role.LEADER
        assert leader.node.configuration.find("b") in (None, new.me)
        leader.propose("x")
        nodes.move(1)
        assert leader.data == ["x"]

    def test_cluster_keeps_its_quorum_after_a_request_to_add_an_absent_node(self, three):
        """With one of three members down, adding a node that is not running leaves two votes for a quorum of three."""
        leader, told = three.leader(), Told()
        three.stop(three.followers(leader)[0].me.node_id)
        three.move(3)
        leader.node.add_node("d", told)
        three.move(APPEARANCE_TIMEOUT_S + 5)
        leader.propose("x")
        three.move(1)
        assert leader.data == ["x"]

    def test_single_node_cluster_grows_to_two(self, loop):
        nodes = Nodes(loop, "a", of="a")
        leader, told = nodes.leader(), Told()
        leader.propose("x")
        new = newcomer(nodes, "b")
        leader.node.add_node("b", told)
        nodes.move(3)
        assert (told.answers, leader.names, new.data) == ([None], "ab", ["x"])

    @pytest.mark.spec("O432")
    def test_adding_an_existing_member_succeeds_at_once(self, three):
        leader, told = three.leader(), Told()
        leader.node.add_node(three.followers(leader)[0].me.node_id, told)
        leader.node.add_node(leader.me.node_id, told)
        assert told.answers == [None, None]
        assert leader.names == "abc"

    @pytest.mark.spec("O431")
    def test_node_id_must_not_be_empty(self, three):
        told = Told()
        three.leader().node.add_node("", told)
        assert told.answers == [INVALID_ID]

    @pytest.mark.spec("O430")
    @pytest.mark.parametrize("call", ["add_node", "remove_node"])
    def test_follower_refuses_membership_changes(self, three, call):
        leader, told = three.leader(), Told()
        getattr(three.followers(leader)[0].node, call)("d", told)
        assert told.answers == [NOT_LEADER]

    @pytest.mark.spec("O431")
    @pytest.mark.parametrize("call", ["add_node", "remove_node"])
    def test_pending_request_fails_once_when_leadership_is_lost(self, three, call):
        leader = three.leader()
        three.cut(leader.me.node_id)
        other = three.followers(leader)[0].me.node_id
        getattr(leader.node, call)("d" if call == "add_node" else other, leader.told.append)
        three.move(APPEARANCE_TIMEOUT_S + 5)
        assert leader.told.index(LEADERSHIP_LOST) > leader.told.index("lost")
        assert leader.told.count(LEADERSHIP_LOST) == 1

    @pytest.mark.spec("O434")
    def test_concurrent_requests_change_one_member_at_a_time(self, three):
        leader, told, seen = three.leader(), Told(), []
        for name in "de":
            newcomer(three, name)
            leader.node.add_node(name, told)
        leader.node.remove_node(three.followers(leader)[0].me.node_id, told)
        for _ in range(200):
            three.move(0.02)
            seen.append(leader.node.configuration.members)
        for first, second in pairwise(seen):
            assert len(set(first) ^ set(second)) <= 1
        assert told.answers == [None] * 3
        assert len(leader.names) == 4


class TestRemoving:
    """O432, O433."""

    def test_removed_member_does_not_disrupt_the_remaining_ones(self, three):
        leader, told = three.leader(), Told()
        victim = three.followers(leader)[0]
        leader.node.remove_node(victim.me.node_id, told)
        three.move(1)
        assert told.answers == [None]
        assert victim.me not in leader.node.configuration.members
        term = leader.node.term
        three.move(20)
        assert (leader.node.is_serving, leader.node.term) == (True, term)
        leader.propose("x")
        three.move(0.5)
        assert (leader.data, victim.data) == (["x"], [])

    def test_member_that_is_down_can_be_removed(self, three):
        leader, told = three.leader(), Told()
        victim = three.followers(leader)[0]
        three.stop(victim.me.node_id)
        three.move(5)
        leader.node.remove_node(victim.me.node_id, told)
        three.move(1)
        assert told.answers == [None]
        assert len(leader.names) == 2

    @pytest.mark.spec("O432")
    def test_removing_an_unknown_node_succeeds(self, three):
        leader, told = three.leader(), Told()
        leader.node.remove_node("x", told)
        assert told.answers == [None]
        assert leader.names == "abc"

    @pytest.mark.spec("O433")
    def test_leader_that_removes_itself_replies_and_is_succeeded(self, three):
        leader = three.leader()
        rest = [machine.me.node_id for machine in three.followers(leader)]
        leader.node.remove_node(leader.me.node_id, leader.told.append)
        three.move(0.5)
        assert leader.told[1:3] == [None, "removed"]
        three.cut(leader.me.node_id)
        three.move(5)
        assert three.leader(among=rest).names == "".join(rest)
        assert leader.told.count("removed") == 1

    @pytest.mark.spec("O433")
    def test_removed_leader_can_be_added_back_with_its_journal(self, three):
        leader = three.leader()
        name = leader.me.node_id
        leader.node.remove_node(name, Told())
        three.move(0.5)
        old = three.stop(name)
        new_leader = three.leader()
        new_leader.propose("x")
        back = three.start(name, Log(old.log[:], term=old.log.getCurrentTerm()), old.store)
        back.node.set_hello_targets([new_leader.me.node_id])
        told = Told()
        three.move(1)
        new_leader.node.add_node(name, told)
        three.move(4)
        assert told.answers == [None]
        assert (new_leader.names, back.data) == ("abc", ["x"])

    def test_refusal_to_remove_the_only_node_does_not_block_later_requests(self, loop):
        nodes = Nodes(loop, "a", of="a")
        leader, told = nodes.leader(), Told()
        leader.node.remove_node("a", told)
        assert told.answers == [ONLY_NODE]
        newcomer(nodes, "b")
        leader.node.add_node("b", told)
        nodes.move(3)
        assert (told.answers, leader.names) == ([ONLY_NODE, None], "ab")

    def test_removing_a_joining_node_cancels_its_join(self, three):
        leader = three.leader()
        for number in range(LEARNER_LAG_MAX + 20):
            leader.propose(str(number))
            three.move(0.01)
        new = newcomer(three, "d")
        new.disk.is_held = True
        leader.node.admit(new.me, Told())
        three.move(0.5)
        told = Told()
        leader.node.remove_node("d", told)
        new.disk.release()
        three.move(5)
        assert (told.answers, leader.names) == ([None], "abc")

    def test_late_join_request_does_not_readmit_a_removed_node(self, three):
        """If the request were granted, the cluster could lose its quorum when the operator stops the removed node."""
        leader = three.leader()
        new = newcomer(three, "d")
        leader.node.admit(new.me, Told())
        three.move(1)
        assert leader.names == "abcd"
        told = Told()
        leader.node.remove_node("d", told)
        three.move(0.5)
        leader.node.admit(new.me, told)
        three.move(2)
        assert (told.answers, leader.names) == ([None, REMOVED], "abc")
        leader.node.add_node("d", told)
        three.move(2)
        assert (told.answers[2:], leader.names) == ([None], "abcd")

    @pytest.mark.spec("O432")
    def test_node_cannot_rejoin_while_its_removal_is_uncommitted(self, three):
        leader, told = three.leader(), Told()
        new = newcomer(three, "d")
        leader.node.admit(new.me, Told())
        three.move(1)
        leader.node.remove_node("d", told)
        leader.node.admit(new.me, Told())
        three.move(2)
        assert (told.answers, leader.names) == ([None], "abc")
        assert len(leader.node.statistics().peers) == 2

    @pytest.mark.spec("O432")
    def test_node_that_starts_while_its_removal_is_queued_cannot_join(self, three):
        leader, told = three.leader(), Told()
        leader.node.add_node("d", Told())
        three.move(APPEARANCE_TIMEOUT_S + 1)
        victim, other = three.followers(leader)
        other.disk.is_held = True
        leader.node.remove_node(victim.me.node_id, told)
        leader.node.remove_node("d", told)
        new = newcomer(three, "d")
        other.disk.release()
        three.move(2)
        leader.node.admit(new.me, told)
        three.move(2)
        assert told.answers == [None, None, REMOVED]
        assert set(leader.names) == {leader.me.node_id, other.me.node_id}

    @pytest.mark.spec("O434")
    def test_refused_removal_does_not_keep_the_node_out(self, three):
        leader, told = three.leader(), Told()
        down, needed = three.followers(leader)
        three.stop(down.me.node_id)
        three.move(5)
        leader.node.remove_node(needed.me.node_id, told)
        leader.node.admit(needed.me, told)
        assert told.answers == [NO_QUORUM, None]

    def test_acknowledgements_from_before_a_removal_do_not_count_after_rejoining(self, three):
        leader, told = three.leader(), Told()
        victim = three.followers(leader)[0]
        leader.node.remove_node(victim.me.node_id, told)
        three.move(0.5)
        for number in range(5):
            leader.propose(str(number))
            three.move(0.05)
        leader.node.add_node(victim.me.node_id, told)
        three.move(3)
        assert told.answers == [None, None]
        assert victim.data == leader.data
        assert leader.names == "abc"


class TestRemovedNodeKnows:
    """O640: the leader's hello message notifies a node that it is not a cluster member."""

    def test_removed_node_reports_that_it_is_not_a_member_until_it_is_added_again(self, three):
        leader = three.leader()
        victim, other = three.followers(leader)
        leader.node.remove_node(victim.me.node_id, Told())
        three.loop.run()
        assert [machine.node.statistics().is_member for machine in (leader, other, victim)] == [True, True, False]
        assert victim.node.statistics().leader_id is None
        three.cut(leader.me.node_id)
        three.move(10)
        assert not victim.node.statistics().is_member
        three.heal()
        three.leader().node.add_node(victim.me.node_id, Told())
        three.move(2)
        assert all(machine.node.statistics().is_member for machine in (leader, other, victim))

    def test_node_that_was_down_during_its_removal_learns_of_it_from_a_later_leader(self, three):
        leader = three.leader()
        name = three.followers(leader)[0].me.node_id
        old = three.stop(name)
        leader.node.remove_node(name, Told())
        three.move(1)
        three.cut(leader.me.node_id)
        three.move(5)
        three.heal()
        three.leader()
        back = three.start(name, Log(old.log[:], term=old.log.getCurrentTerm()), old.store)
        three.move(1)
        assert (back.names, back.node.statistics().is_member) == ("abc", False)

    def test_node_is_a_member_again_if_its_removal_is_never_committed(self, three):
        leader = three.leader()
        victim, other = three.followers(leader)
        three.cut(leader.me.node_id, other.me.node_id)
        leader.node.remove_node(victim.me.node_id, Told())
        three.loop.run()
        assert not victim.node.statistics().is_member
        three.stop(leader.me.node_id)
        three.leader()
        three.move(1)
        assert victim.node.statistics().is_member


@pytest.mark.spec("O641")
def test_follower_forgets_an_unreachable_leader(three):
    """Without a quorum no new term begins, so the follower would otherwise report the old leader forever."""
    leader = three.leader()
    last, other = three.followers(leader)
    assert last.node.statistics().leader_id == leader.me.node_id
    three.stop(leader.me.node_id)
    three.stop(other.me.node_id)
    three.move(2)
    assert last.node.statistics().leader_id is None


def test_pending_membership_requests_are_dropped_when_leadership_is_lost(three):
    leader = three.leader()
    three.cut(leader.me.node_id)
    told = Told()
    leader.node.add_node("d", told)
    three.move(5)
    three.heal()
    three.move(APPEARANCE_TIMEOUT_S + 10)
    assert {machine.names for machine in three.machines.values()} == {"abc"}
    assert told.answers == [LEADERSHIP_LOST]
