"""Covers raft/consensus/replica.py: candidacy, voting, and how long a leader may serve."""

import pytest

from raft.engine import Role, Timing
from raft.journal.log import Log
from raft.membership import Member
from raft.messages import (
    PreVoteRequest,
    PreVoteResponse,
    TermNotice,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from tests.unit.raft.replicas import Replicas, Store, append, entries, founded, member, sign_of_life

TIMING = Timing()


def vote_request(term, *, last=(9, 9), is_forced=False):
    """Return a vote request from a candidate whose log is up to date for every voter."""
    return VoteRequest(term, *last, is_forced=is_forced)


@pytest.fixture
def three():
    """Return three idle members, with `a` as the leader in term 1."""
    replicas = Replicas("abc")
    replicas.elect("a")
    replicas.move(0.5)
    return replicas


def timed_out(replicas, name):
    """Let the election timeout expire on one member only."""
    peer = replicas[name]
    replicas.now = max(replicas.now, peer.consensus.election_deadline_s) + 0.01
    peer.replica.tick()
    peer.work()
    return peer


def kinds(sent):
    return [(to, type(message).__name__) for to, message in sent]


class TestPreVote:
    """Pre-vote works as in the Raft dissertation, section 9.6."""

    def test_isolated_member_does_not_raise_its_term(self, three):
        three.cut("c")
        three.move(20)
        assert (three["c"].consensus.role, three["c"].consensus.term) == (Role.FOLLOWER, 1)
        three.heal()
        three.move(1)
        assert three.leaders == ["a"]
        assert {three[name].consensus.term for name in "abc"} == {1}

    def test_pre_vote_goes_to_connected_members_and_changes_neither_term_nor_vote(self, three):
        three.cut("a")
        b = timed_out(three, "b")
        assert b.take() == [("c", PreVoteRequest(1, 3, 1))]
        assert (b.consensus.term, b.log.getVotedForNodeId()) == (1, member("a").key)

    def test_quorum_of_pre_votes_starts_the_election(self, three):
        b = timed_out(three, "b")
        b.take()
        b.receive("c", PreVoteResponse(1))
        assert (b.consensus.role, b.consensus.term) == (Role.CANDIDATE, 2)
        assert kinds(b.take()) == [("a", "VoteRequest"), ("c", "VoteRequest")]

    @pytest.mark.parametrize(("voter", "term"), [("b", 0), ("c", 1), ("x", 0), (Member("c", "f" * 32), 0)])
    def test_duplicate_stale_and_non_member_pre_votes_do_not_count(self, voter, term):
        replicas = Replicas("abcde")
        a = timed_out(replicas, "a")
        a.take()
        a.receive("b", PreVoteResponse(0))
        a.receive(voter, PreVoteResponse(term))
        assert (a.consensus.role, a.consensus.term) == (Role.FOLLOWER, 0)
        a.receive("c", PreVoteResponse(0))
        assert (a.consensus.role, a.consensus.term) == (Role.CANDIDATE, 1)

    def test_pre_vote_that_arrives_after_the_leader_is_back_is_ignored(self, three):
        b = timed_out(three, "b")
        b.take()
        b.receive("a", append(1, after=(3, 1), number=90))
        b.receive("c", PreVoteResponse(1))
        assert (b.consensus.role, b.consensus.term) == (Role.FOLLOWER, 1)

    @pytest.mark.parametrize(
        ("request_", "is_granted"),
        [
            (PreVoteRequest(1, 3, 1), True),
            (PreVoteRequest(1, 2, 1), False),
            (PreVoteRequest(1, 9, 0), False),
            (PreVoteRequest(7, 3, 1), True),
        ],
    )
    def test_pre_vote_is_granted_only_to_an_up_to_date_log(self, three, request_, is_granted):
        c = three["c"]
        three.now += TIMING.election_min_s + 0.01
        c.receive("b", request_)
        own_requests = [(name, PreVoteRequest(1, 3, 1)) for name in "ab"]
        assert c.take() == ([("b", PreVoteResponse(request_.term))] if is_granted else own_requests)
        assert c.consensus.term == 1

    @pytest.mark.parametrize(
        ("names", "requester", "is_leader_silent", "stands"),
        [("abc", "b", True, True), ("abc", "b", False, False), ("abc", "x", True, False), ("abcde", "b", True, False)],
    )
    def test_member_stands_at_once_if_a_lagging_one_can_elect_it(self, names, requester, is_leader_silent, stands):
        replicas = Replicas(names)
        replicas.elect("a")
        replicas.move(0.5)
        if is_leader_silent:
            replicas.now += TIMING.election_min_s
        c = replicas["c"]
        c.receive(requester, PreVoteRequest(1, 2, 1))
        assert kinds(c.take()) == ([("a", "PreVoteRequest"), ("b", "PreVoteRequest")] if stands else [])

    def test_lagging_member_does_not_postpone_the_election_of_one_that_may_not_stand_yet(self, three):
        c = three["c"]
        three.now += TIMING.election_min_s + 0.01
        c.replica.is_withdrawn = True
        deadline_s = c.consensus.election_deadline_s
        c.receive("b", PreVoteRequest(1, 2, 1))
        assert (c.take(), c.consensus.election_deadline_s) == ([], deadline_s)

    def test_pre_vote_request_from_an_earlier_term_is_answered_with_the_current_term(self, three):
        three["c"].receive("b", PreVoteRequest(0, 9, 9))
        assert three["c"].take() == [("b", TermNotice(1))]

    def test_leader_grants_no_pre_vote(self, three):
        three.now += 10
        three["a"].receive("b", PreVoteRequest(1, 9, 9))
        assert three["a"].take() == []


class TestLeaderStickiness:
    """Raft dissertation, section 4.2.3: a leader is not deposed while its followers receive its messages."""

    @pytest.mark.parametrize("message", [PreVoteRequest(1, 9, 9), vote_request(5)])
    def test_follower_of_a_live_leader_grants_no_vote_or_pre_vote(self, three, message):
        c = three["c"]
        c.receive("a", append(1, after=(3, 1), number=90))
        c.take()
        three.now += TIMING.election_min_s - 0.01
        c.receive("b", message)
        assert (c.take(), c.consensus.term) == ([], 1)
        three.now += 0.02
        c.receive("b", message)
        assert kinds(c.take()) in ([("b", "PreVoteResponse")], [("b", "VoteResponse")])

    @pytest.mark.parametrize("heard", [PreVoteRequest(1, 9, 9), TermNotice(1), sign_of_life(1, 4, 1)])
    def test_only_messages_from_the_leader_make_a_follower_withhold_votes(self, three, heard):
        c = three["c"]
        three.now += TIMING.election_min_s + 0.01
        c.receive("b", heard)
        c.take()
        c.receive("b", PreVoteRequest(1, 9, 9))
        assert kinds(c.take()) == [("b", "PreVoteResponse")]

    @pytest.mark.spec("B401")
    @pytest.mark.parametrize("message", [PreVoteRequest(1, 9, 9), vote_request(5), vote_request(1)])
    def test_no_vote_is_granted_soon_after_a_start(self, message):
        """Before it restarted, the node may have renewed a leader's lease, which may still be running."""
        replicas = Replicas("abc")
        c = replicas.start("c", Log(founded("abc"), term=1))
        replicas.now += TIMING.election_min_s - 0.01
        c.receive("b", message)
        assert c.take() == []
        replicas.now += 0.02
        c.receive("b", message)
        assert len(c.take()) == 1

    @pytest.mark.spec("B401")
    def test_no_vote_is_granted_soon_after_a_heartbeat_even_in_a_later_term(self, three):
        """The previous leader's lease may still be running."""
        c = three["c"]
        c.receive("a", append(1, after=(3, 1), number=90))
        c.take()
        c.receive("b", TermNotice(2))
        c.receive("b", vote_request(2))
        assert c.take() == []

    def test_forced_vote_request_is_granted_at_once(self, three):
        """A leadership transfer forces the election, so voters do not wait for the leader's lease to expire."""
        c = three["c"]
        c.receive("a", append(1, after=(3, 1), number=90))
        c.take()
        c.receive("b", vote_request(2, is_forced=True))
        assert c.take() == [("b", VoteResponse(2))]

    def test_leader_steps_down_for_a_later_term(self, three):
        three["a"].receive("b", vote_request(2))
        assert (three["a"].consensus.role, three["a"].consensus.term) == (Role.FOLLOWER, 2)


class TestVotes:
    def candidate(self, names="abcde"):
        replicas = Replicas(names)
        a = timed_out(replicas, "a")
        for name in names[1:]:
            a.receive(name, PreVoteResponse(0))
        a.take()
        assert (a.consensus.role, a.consensus.term) == (Role.CANDIDATE, 1)
        return a

    def test_duplicate_vote_counts_once(self):
        a = self.candidate()
        for _ in range(5):
            a.receive("b", VoteResponse(1))
        assert a.consensus.role is Role.CANDIDATE
        a.receive("c", VoteResponse(1))
        assert a.is_leader

    @pytest.mark.parametrize("voter", [member("x"), Member("c", "f" * 32), Member("c", ""), member("a")])
    def test_vote_of_a_non_member_does_not_count(self, voter):
        a = self.candidate()
        a.receive("b", VoteResponse(1))
        a.receive(voter, VoteResponse(1))
        assert a.consensus.role is Role.CANDIDATE

    @pytest.mark.parametrize("term", [0, 2])
    def test_vote_of_another_term_does_not_count(self, term):
        a = self.candidate("abc")
        a.receive("b", VoteResponse(term))
        assert a.consensus.role is Role.CANDIDATE

    @pytest.mark.parametrize(("names", "needed"), [("ab", 1), ("abc", 1), ("abcd", 2), ("abcde", 2)])
    def test_candidate_wins_with_a_majority(self, names, needed):
        a = self.candidate(names)
        for name in names[1:needed]:
            a.receive(name, VoteResponse(1))
            assert not a.is_leader
        a.receive(names[needed], VoteResponse(1))
        assert a.is_leader

    def test_votes_do_not_carry_over_to_the_next_term(self):
        replicas = Replicas("abcde")
        a = timed_out(replicas, "a")
        for name in "bc":
            a.receive(name, PreVoteResponse(0))
        a.receive("b", VoteResponse(1))
        timed_out(replicas, "a")
        for name in "bc":
            a.receive(name, PreVoteResponse(1))
        assert a.consensus.term == 2
        a.receive("c", VoteResponse(2))
        assert a.consensus.role is Role.CANDIDATE
        a.receive("b", VoteResponse(2))
        assert a.is_leader

    def test_vote_is_sent_only_after_fsync(self, three):
        """A vote that is lost in a power failure could be cast twice and elect two leaders."""
        c = three["c"]
        c.is_disk_slow = True
        three.now += 10
        c.receive("b", vote_request(2))
        assert c.take() == []
        c.sync()
        assert c.take() == [("b", VoteResponse(2))]
        b = timed_out(three, "b")
        b.is_disk_slow = True
        b.take()
        b.receive("c", PreVoteResponse(1))
        assert (b.consensus.role, b.take()) == (Role.CANDIDATE, [])
        b.sync()
        assert kinds(b.take()) == [("a", "VoteRequest"), ("c", "VoteRequest")]

    def test_vote_request_from_an_earlier_term_is_answered_with_the_current_term(self, three):
        three["c"].receive("b", vote_request(0))
        assert three["c"].take() == [("b", TermNotice(1))]

    def test_member_with_a_lagging_log_is_not_elected(self):
        full = [*founded("abc"), *entries(3, 9, 1)]
        replicas = Replicas("abc", logs={"a": full, "b": full, "c": full[:6]})
        replicas.move(30)
        assert replicas.leaders
        assert replicas.leaders != ["c"]


class TestCandidacy:
    def test_node_without_a_configuration_starts_no_election(self):
        replicas = Replicas("ab", of="")
        replicas.move(30)
        assert [(peer.consensus.role, peer.consensus.term) for peer in replicas.peers.values()] == [
            (Role.FOLLOWER, 0)
        ] * 2

    def test_non_member_starts_no_election(self):
        replicas = Replicas("abcd", of="abc")
        replicas.cut("a")
        replicas.cut("b")
        replicas.cut("c")
        replicas.move(30)
        assert (replicas["d"].consensus.role, replicas["d"].consensus.term, replicas["d"].take()) == (
            Role.FOLLOWER,
            0,
            [],
        )

    def test_node_that_needs_a_snapshot_votes_but_starts_no_election(self):
        replicas = Replicas("abc")
        c = replicas["c"]
        c.is_applying = False
        timed_out(replicas, "c")
        assert c.take() == []
        c.receive("b", vote_request(1))
        assert c.take() == [("b", VoteResponse(1))]

    def test_node_that_needs_a_snapshot_ignores_a_leadership_transfer(self):
        replicas = Replicas("abc")
        replicas.elect("a")
        replicas.move(0.5)
        replicas["c"].is_applying = False
        replicas["c"].receive("a", TimeoutNow(1))
        assert (replicas["c"].consensus.role, replicas["c"].consensus.term) == (Role.FOLLOWER, 1)

    def test_new_node_votes_for_a_founder_before_it_knows_the_configuration(self):
        replicas = Replicas("abc", logs={"a": founded("abc"), "b": [], "c": []})
        replicas.move(10)
        assert replicas.leaders == ["a"]
        assert {peer.names for peer in replicas.peers.values()} == {"abc"}

    def test_single_member_leads_without_waiting(self):
        replicas = Replicas("a")
        replicas["a"].replica.start()
        assert replicas["a"].is_leader

    def test_single_member_leads_again_after_seeing_a_later_term(self):
        replicas = Replicas("a")
        replicas["a"].replica.start()
        replicas["a"].work()
        replicas["a"].receive("a", vote_request(7))
        assert not replicas["a"].is_leader
        replicas.move(2)
        assert (replicas.leaders, replicas["a"].consensus.term) == (["a"], 8)


class TestLeadershipTransfer:
    def test_target_starts_an_election_at_once_and_wins(self, three):
        three["b"].receive("a", TimeoutNow(1))
        three.settle()
        assert three.leaders == ["b"]
        assert three["b"].consensus.term == 2

    @pytest.mark.parametrize(("source", "term"), [("a", 0), ("a", 2), ("c", 1), ("x", 1)])
    def test_only_the_current_leader_can_request_a_transfer(self, three, source, term):
        three["b"].receive(source, TimeoutNow(term))
        assert (three["b"].consensus.role, three["b"].take()) == (Role.FOLLOWER, [])

    def test_only_the_first_election_skips_the_pre_vote(self, three):
        b = three["b"]
        three.cut("b")
        b.receive("a", TimeoutNow(1))
        assert [message.is_forced for _, message in b.take()] == [True, True]
        timed_out(three, "b")
        assert (b.consensus.term, kinds(b.take())) == (2, [])


class TestLease:
    """B401: while its lease lasts, a leader is certain that no other node leads."""

    def confirm(self, replicas, name, at):
        """Deliver a member's reply to the message that the leader sent at time `at`."""
        progress = replicas["a"].replica.sender.find(member(name))
        number = next(number for number, sent in progress.sent_s if sent == at)
        replicas["a"].receive(name, sign_of_life(1, 1, number))

    @pytest.mark.parametrize(("names", "needed"), [("ab", 1), ("abc", 1), ("abcd", 2), ("abcde", 2)])
    def test_lease_starts_at_the_send_time_that_a_quorum_confirmed(self, names, needed):
        replicas = Replicas(names)
        a = replicas.elect("a")
        replicas.lose = lambda source, to, message: True
        before = a.replica.lease_until_s
        replicas.now += 5
        for name in names[1:]:
            replicas["a"].replica.sender.find(member(name)).heard_s = replicas.now
            a.consensus.acknowledged(member(name), 0)
        sent_at = replicas.now
        a.replica.tick()
        replicas.queue.clear()
        replicas.now += 0.1
        for name in names[1:needed]:
            self.confirm(replicas, name, sent_at)
            assert a.replica.lease_until_s == before
        self.confirm(replicas, names[needed], sent_at)
        assert a.replica.lease_until_s == sent_at + TIMING.lease_s

    def test_lease_of_a_single_member_never_expires(self):
        replicas = Replicas("a")
        replicas["a"].replica.start()
        assert replicas["a"].replica.lease_until_s == float("inf")

    def test_lease_ends_with_the_leadership_and_a_new_leader_has_none(self, three):
        assert three["b"].replica.lease_until_s == float("-inf")
        assert three["a"].replica.lease_until_s > three.now
        three["a"].receive("b", TermNotice(2))
        assert three["a"].replica.lease_until_s == float("-inf")
        three.queue.clear()
        three.lose = lambda source, to, message: (
            not isinstance(message, (PreVoteRequest, PreVoteResponse, VoteRequest, VoteResponse))
        )
        assert three.elect("a").replica.lease_until_s == float("-inf")

    def test_two_members_never_hold_a_lease_at_once_under_partitions(self):
        replicas = Replicas("abcde")
        replicas.move(3)
        for cut in ("a", "b", "ab", "cd", "e", "ce", "d"):
            for name in cut:
                replicas.cut(name, *(set("abcde") - set(cut)))
            for _ in range(60):
                replicas.move(0.05)
                holders = [name for name, peer in replicas.peers.items() if replicas.now < peer.replica.lease_until_s]
                assert len(holders) <= 1
            replicas.heal()
            replicas.move(1)
        assert len(replicas.leaders) == 1

    def test_leader_without_a_quorum_steps_down_after_the_timeout(self, three):
        three.cut("a")
        three.move(TIMING.quorum_silence_s - 0.3)
        assert three["a"].is_leader
        three.move(0.6)
        assert three["a"].consensus.role is Role.FOLLOWER
        three.move(3)
        assert len(three.leaders) == 1


def test_restarted_member_keeps_its_membership(three):
    old = three["b"]
    three.start("b", Log(old.log[:], term=1, voted_for=old.log.getVotedForNodeId()), Store(3, 1, "abc"))
    three["a"].replica.connected(member("b"))
    three["a"].propose("x")
    three.move(0.5)
    assert three["b"].store.applied == [(4, b"x")]
