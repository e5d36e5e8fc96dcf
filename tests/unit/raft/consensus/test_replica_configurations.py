"""Covers raft/consensus/replica.py: when a configuration takes effect, and when the previous one is restored."""

import pytest

from raft.engine import NO_OP, Role
from raft.journal.log import BASE_COMMAND, Log
from raft.membership import Configuration, Member
from raft.messages import AppendEntries, VoteRequest, VoteResponse
from tests.unit.raft.replicas import (
    GENESIS,
    Replicas,
    Store,
    append,
    config_entry,
    configuration,
    entries,
    founded,
    member,
    success,
)


@pytest.fixture
def four():
    """Return a cluster of three members led by `a`, and a fourth node that is not a member."""
    replicas = Replicas("abcd", of="abc", logs={"d": [(NO_OP, 1, 0)]})
    replicas.elect("a")
    replicas.move(0.5)
    return replicas


def change(replicas, names, name="a"):
    """Make the leader propose `names` as the new configuration."""
    logged = replicas[name].replica.propose_configuration(configuration(names))
    replicas[name].replica.flush()
    replicas[name].work()
    return logged


class TestWhenAConfigurationTakesEffect:
    """Membership changes take effect as in the Raft dissertation, section 4.1."""

    def test_configuration_takes_effect_when_appended_not_when_committed(self, four):
        four.cut("a", "c", "d")
        change(four, "abcd")
        assert four["a"].names == "abcd"
        assert not four["a"].replica.is_configuration_committed
        four.cut("b", "a")
        four["b"].receive("a", append(1, four["a"].log[-1:], after=(3, 1), number=99))
        assert four["b"].names == "abcd"
        assert four["b"].consensus.commit_index == 3

    def test_change_is_committed_by_the_new_majority(self, four):
        four.cut("a", "c", "d")
        change(four, "abcd")
        four.settle()
        assert four["a"].consensus.commit_index == 3
        four.heal()
        four.cut("d")
        four.settle()
        assert four["a"].consensus.commit_index == 4
        assert four["a"].replica.is_configuration_committed

    @pytest.mark.spec("O430")
    def test_member_without_a_journal_enlarges_the_quorum(self, four):
        wanted = configuration("abc").with_member(Member("d", ""))
        four.cut("c")
        four["a"].replica.propose_configuration(wanted)
        four["a"].replica.flush()
        four["a"].work()
        four.settle()
        assert four["a"].consensus.commit_index == 3
        four["a"].receive("d", success(1, 5, 1))
        four["a"].receive(Member("d", ""), success(1, 5, 1))
        assert four["a"].consensus.commit_index == 3

    def test_next_change_must_wait_until_the_previous_one_is_committed(self, four):
        four.cut("a")
        change(four, "abcd")
        with pytest.raises(AssertionError):
            change(four, "abc")
        four.heal()
        four.settle()
        assert change(four, "abc") == (5, 1)

    def test_follower_cannot_propose_a_configuration(self, four):
        assert four["b"].replica.propose_configuration(configuration("ab")) is None
        assert four["b"].names == "abc"

    def test_added_member_gets_the_whole_log_and_counts_towards_the_quorum(self, four):
        change(four, "abcd")
        four.settle()
        four.move(0.5)
        assert (four["d"].names, four["d"].store.at) == ("abcd", (4, 1))
        four.cut("b")
        four["a"].propose("x")
        four.settle()
        four.move(0.3)
        assert four["d"].store.applied == [(5, b"x")]

    def test_removed_member_no_longer_counts_towards_the_quorum(self, four):
        change(four, "ab")
        four.settle()
        four.cut("a")
        four["a"].propose("x")
        four["a"].receive("c", success(1, 6, four["a"].replica.sender.find(member("b")).round))
        assert four["a"].consensus.commit_index == 4
        assert four["a"].replica.sender.find(member("c")) is None

    def test_leader_that_removes_itself_leads_until_the_others_commit_the_change(self, four):
        """The leader does not count itself towards the quorum meanwhile (Raft dissertation, section 4.2.2)."""
        change(four, "bc")
        assert not four["a"].replica.is_voter
        four.cut("c")
        four.settle()
        assert four["a"].consensus.commit_index == 3
        four.heal()
        four.settle()
        assert four["a"].consensus.commit_index == 4
        assert four["a"].is_leader
        four.cut("a")
        four.move(10)
        assert [name for name in four.leaders if name != "a"]
        assert four["a"].consensus.role is Role.FOLLOWER


class TestUncommittedConfigurations:
    def test_truncation_restores_the_previous_configuration(self, four):
        four.cut("a")
        change(four, "abcd")
        assert four["a"].names == "abcd"
        four.elect("b")
        four["b"].propose("x")
        four.settle()
        four.heal()
        four.settle()
        four.move(0.5)
        assert {four[name].names for name in "abc"} == {"abc"}
        assert four["a"].commands == ["x"]
        assert four["a"].changes == 2

    def test_repeated_append_does_not_undo_a_membership_change(self, four):
        """PySyncObj alone would undo every membership entry after the append's position, even without a conflict."""
        change(four, "abcd")
        four.settle()
        b = four["b"]
        b.receive("a", append(1, after=(2, 0), number=90))
        b.receive("a", append(1, b.log[2:4], after=(2, 0), number=91))
        assert (b.names, b.changes) == ("abcd", 1)

    def test_one_append_can_replace_a_configuration_with_another(self, four):
        c = four["c"]
        c.receive("a", append(1, [config_entry(4, "abcd", 1)], after=(3, 1), number=90))
        assert c.names == "abcd"
        c.receive("b", append(2, [(NO_OP, 4, 2), config_entry(5, "bc", 2)], after=(3, 1), number=1))
        assert c.names == "bc"
        c.receive("b", append(2, [(NO_OP, 4, 2), config_entry(5, "bc", 2)], after=(3, 1), number=2))
        assert c.names == "bc"

    def test_configuration_in_a_rejected_append_is_ignored(self, four):
        c = four["c"]
        c.receive("a", append(1, [config_entry(8, "abcd", 1)], after=(7, 1), number=90))
        assert (c.names, c.log[-1][1]) == ("abc", 3)

    def test_append_from_before_the_start_of_the_log_is_rejected(self):
        old = [*founded("abc"), *entries(3, 4, 1), config_entry(5, "abcd", 1), *entries(6, 9, 1)]
        for last in (12, 30):
            replicas = Replicas("abc", logs={"c": entries(10, last, 1)}, stores={"c": Store(3, 1, "abc")})
            c = replicas["c"]
            c.is_applying = False
            c.receive("a", append(1, old[3:], after=(3, 1), number=1))
            assert (c.names, c.log[:]) == ("abc", entries(10, last, 1))
            assert c.take()[0][1].is_rejection


class TestConfigurationAtStartup:
    def test_newest_configuration_in_the_log_is_used_and_can_be_undone(self):
        log = [*founded("ab"), *entries(3, 4, 1), config_entry(5, "abc", 1), config_entry(6, "abcd", 1)]
        replicas = Replicas("a", logs={"a": log}, stores={"a": Store(5, 1, "abc")})
        a = replicas["a"]
        assert a.names == "abcd"
        assert not a.replica.is_configuration_committed
        a.receive("b", append(2, [(NO_OP, 6, 2)], after=(5, 1)))
        assert a.names == "abc"

    def test_configuration_comes_from_the_store_after_a_log_reset(self):
        log = [(BASE_COMMAND, 19, 2), (BASE_COMMAND, 20, 2)]
        replicas = Replicas("a", logs={"a": log}, stores={"a": Store(20, 2, "abc")})
        assert replicas["a"].names == "abc"
        assert replicas["a"].replica.is_configuration_committed

    def test_first_configuration_is_committed_by_the_first_leader(self):
        replicas = Replicas("abc", of="")
        replicas["a"].replica.form(configuration("abc"))
        replicas["a"].work()
        assert replicas["a"].log[:] == founded("abc")
        assert replicas["a"].log.getCurrentTerm() == 0
        replicas.elect("a")
        replicas.move(0.5)
        assert [peer.store.at for peer in replicas.peers.values()] == [(3, 1)] * 3
        assert {peer.store.config for peer in replicas.peers.values()} == {configuration("abc").encode()}

    def test_node_with_a_configuration_cannot_form_another_cluster(self):
        replicas = Replicas("a", of="")
        replicas["a"].replica.form(configuration("a"))
        with pytest.raises(AssertionError):
            replicas["a"].replica.form(Configuration.of(b"another genesis!", [member("a")]))
        assert replicas["a"].replica.configuration.genesis == GENESIS


class TestLearners:
    def test_learner_gets_the_log_but_does_not_count_towards_the_quorum(self, four):
        four["a"].replica.set_learners([member("d")])
        four["a"].propose("x")
        four.move(0.5)
        assert four["d"].commands == ["x"]
        four.cut("a", "b", "c")
        four["a"].propose("y")
        four.settle()
        assert four["d"].commands == ["x", "y"]
        assert four["a"].consensus.commit_index == 4

    def test_promoted_learner_keeps_its_replication_progress(self, four):
        four["a"].replica.set_learners([member("d")])
        four["a"].propose("x")
        four.move(0.5)
        progress = four["a"].replica.sender.find(member("d"))
        change(four, "abcd")
        assert four["a"].replica.sender.find(member("d")) is progress
        four.cut("b")
        four.settle()
        assert four["a"].consensus.commit_index == 5

    def test_learners_are_forgotten_when_leadership_is_lost(self, four):
        four["a"].replica.set_learners([member("d")])
        four["a"].receive("b", VoteRequest(2, 9, 9, is_forced=True))
        four.queue.clear()
        four.elect("a")
        assert four["a"].replica.sender.find(member("d")) is None

    def test_cluster_adopts_the_higher_term_of_a_learner(self, four):
        """A joining node may have a later term in its journal, and would reject every append from an earlier term."""
        four["d"].log.setCurrentTerm(9, None)
        replicas = Replicas("abcd", of="abc")
        replicas.start("d", Log([(NO_OP, 1, 0)], term=9))
        replicas.elect("a")
        replicas["a"].replica.set_learners([member("d")])
        replicas.move(5)
        assert replicas[replicas.leaders[0]].consensus.term >= 9


def test_votes_of_members_removed_by_a_snapshot_do_not_count():
    replicas = Replicas("abcdefg")
    a = replicas["a"]
    replicas.now = a.consensus.election_deadline_s + 0.01
    a.consensus.elect()
    a.work()
    for name in "fg":
        a.receive(name, VoteResponse(1))
    a.replica.installed(5, 0, configuration("abcde"))
    a.receive("b", VoteResponse(1))
    assert a.consensus.role is not Role.LEADER


def test_configurations_are_replicated_like_other_entries(four):
    change(four, "abcd")
    sent = [message for to, message in four["a"].take() if to == "b" and isinstance(message, AppendEntries)]
    assert [entry for message in sent for entry in message.entries][-1] == config_entry(4, "abcd", 1)


@pytest.mark.spec("O640")
def test_removal_notice_from_a_deposed_leader_is_ignored():
    """A leader notifies any node that is not in its configuration that it has been removed.

    A deposed leader's configuration may be outdated, so a node ignores the notice if it has heard from the leader of a
    later term.
    """
    replica = Replicas("abc")["b"]
    replica.receive("a", append(3))
    replica.replica.excluded(2)
    assert replica.replica.is_member
    replica.replica.excluded(4)
    replica.receive("a", append(3))
    assert not replica.replica.is_member
    replica.receive("c", append(4))
    assert replica.replica.is_member
