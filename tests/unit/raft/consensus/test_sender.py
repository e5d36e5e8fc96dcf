import pytest

from raft.consensus.sender import (
    APPEND_BYTES,
    APPEND_ENTRIES_MAX,
    IN_FLIGHT_TIMEOUT_S,
    ROUNDS_KEPT,
    WINDOW_BYTES,
    WINDOW_MESSAGES,
    LogSender,
)
from raft.engine import REGULAR
from raft.journal.log import BASE_COMMAND, Log
from raft.membership import Member
from raft.messages import AppendEntries, SnapshotOffer
from tests.unit.raft.replicas import entries, founded, member, rejection, sign_of_life, success

TERM = 3
B = member("b")


class Bench:
    """A sender in term 3 with its log, and one follower whose replies the test supplies."""

    def __init__(self, log=None, members="b"):
        self.log = Log(log or [*founded("ab"), *entries(3, 10, 2)], term=TERM)
        self.now, self.commit, self.up, self.sent = 100.0, 2, set(members), []
        self.sender = LogSender(
            log=self.log,
            term=TERM,
            send=lambda to, message: self.sent.append((to.node_id, message)),
            is_up=lambda to: to.node_id in self.up,
            commit_index=lambda: self.commit,
            clock=lambda: self.now,
        )
        self.sender.set_members(map(member, members))

    def add(self, count, size=10):
        for _ in range(count):
            self.log.add(REGULAR + bytes(size), self.log[-1][1] + 1, TERM)

    def take(self, to="b"):
        """Return the messages sent since the last call, with each append as (round, previous index, indexes)."""
        found, self.sent = [message for name, message in self.sent if name == to], []
        return [
            (message.round, message.previous_index, [index for _, index, _ in message.entries])
            if isinstance(message, AppendEntries)
            else message
            for message in found
        ]

    def heartbeat(self):
        self.sender.send(is_heartbeat=True)
        return self.take()

    def flush(self):
        self.sender.send(is_heartbeat=False)
        return self.take()

    def answer(self, message, name="b"):
        """Deliver a reply to the sender, and return the messages that it sends next."""
        progress = self.sender.answered(member(name), message)
        if progress is not None:
            self.sender.send_to(member(name))
        return self.take(name)

    @property
    def progress(self):
        return self.sender.find(B)

    def settled(self):
        """Bring the follower up to date, so that the sender stops probing."""
        self.heartbeat()
        last = self.log[-1][1]
        assert self.answer(success(TERM, last + 1, self.progress.round)) == []
        assert not self.progress.is_probing
        return self


def test_new_leader_sends_one_probe_and_waits_for_the_reply():
    bench = Bench()
    assert bench.heartbeat() == [(1, 9, [10])]
    bench.add(3)
    assert bench.flush() == []
    assert bench.heartbeat() == [(2, 10, [])]


def test_append_carries_the_term_commit_index_and_previous_entry():
    bench = Bench([*founded("ab"), *entries(3, 5, 2), *entries(6, 6, 3)])
    bench.commit = 4
    bench.sender.send(is_heartbeat=True)
    assert bench.sent == [("b", AppendEntries(TERM, 4, 5, 2, 1, entries(6, 6, 3)))]


def test_appends_are_pipelined_after_a_successful_probe():
    bench = Bench().settled()
    for number in range(3):
        bench.add(1)
        assert bench.flush() == [(2 + number, 10 + number, [11 + number])]
    assert bench.progress.match_index == 10


def test_entries_in_flight_are_not_sent_again():
    """PySyncObj alone would lower the next index on every successful reply."""
    bench = Bench().settled()
    for _ in range(3):
        bench.add(1)
        bench.flush()
    assert bench.answer(success(TERM, 12, 2)) == []
    assert (bench.progress.match_index, bench.progress.next_index) == (11, 14)
    assert bench.flush() == []


def test_reordered_reply_does_not_lower_the_match_index():
    bench = Bench().settled()
    for _ in range(3):
        bench.add(1)
        bench.flush()
    bench.answer(success(TERM, 14, 4))
    bench.answer(success(TERM, 12, 2))
    assert (bench.progress.match_index, bench.progress.next_index) == (13, 14)


def test_number_of_appends_in_flight_is_limited():
    bench = Bench().settled()
    first = bench.progress.round + 1
    for _ in range(WINDOW_MESSAGES + 5):
        bench.add(1)
        bench.flush()
    assert (len(bench.progress.in_flight), bench.progress.next_index) == (WINDOW_MESSAGES, 11 + WINDOW_MESSAGES)
    last = first + WINDOW_MESSAGES - 1
    assert bench.answer(success(TERM, 12, first)) == [
        (last + 1, 10 + WINDOW_MESSAGES, list(range(11 + WINDOW_MESSAGES, 16 + WINDOW_MESSAGES)))
    ]


def test_bytes_in_flight_are_limited_but_one_large_entry_is_sent():
    bench = Bench().settled()
    size = WINDOW_BYTES // 4
    bench.add(6, size)
    assert [indexes for _, _, indexes in bench.flush()] == [[11], [12], [13], [14]]
    assert bench.progress.in_flight_bytes >= WINDOW_BYTES
    assert [indexes for _, _, indexes in bench.answer(success(TERM, 12, 2))] == [[15]]
    bench = Bench().settled()
    bench.add(2, WINDOW_BYTES + 1)
    assert [indexes for _, _, indexes in bench.flush()] == [[11]]


def test_appends_are_bounded_in_bytes_and_entries():
    bench = Bench().settled()
    bench.add(3, APPEND_BYTES // 2)
    assert [indexes for _, _, indexes in bench.flush()] == [[11, 12], [13]]
    bench.add(APPEND_ENTRIES_MAX + 1, 1)
    assert [len(indexes) for _, _, indexes in bench.flush()] == [APPEND_ENTRIES_MAX, 1]


def test_only_one_append_is_sent_until_the_followers_log_matches():
    """Sending the whole backlog before the first reply can cause a livelock."""
    bench = Bench()
    bench.add(10, APPEND_BYTES)
    bench.heartbeat()
    assert bench.answer(rejection(TERM, 3, 1)) == [(2, 2, [3, 4, 5, 6, 7, 8, 9, 10, 11])]
    assert bench.flush() == []
    assert [indexes for _, _, indexes in bench.answer(success(TERM, 12, 2))] == [[n] for n in range(12, 21)]


def test_only_the_first_rejection_of_a_window_lowers_the_next_index():
    bench = Bench().settled()
    for _ in range(3):
        bench.add(1)
        bench.flush()
    bench.progress.match_index = 4  # a lower match index lets a rejection move the next index back
    assert bench.answer(rejection(TERM, 6, 2)) == [(5, 5, list(range(6, 14)))]
    for number in (3, 4):
        assert bench.answer(rejection(TERM, 14, number)) == []
    assert (bench.progress.next_index, bench.progress.is_probing) == (14, True)
    assert bench.answer(success(TERM, 14, 5)) == []
    assert not bench.progress.is_probing


def test_late_rejection_does_not_go_below_the_match_index():
    bench = Bench().settled()
    bench.add(1)
    bench.flush()
    assert bench.answer(rejection(TERM, 2, 2)) == [(3, 10, [11])]


def test_rejection_cannot_move_the_next_index_past_the_end_of_the_log():
    bench = Bench()
    bench.heartbeat()
    bench.answer(rejection(TERM, 11, 1))
    assert bench.progress.next_index == 11
    bench.answer(rejection(TERM, 500, 2))
    assert bench.progress.next_index <= 11


@pytest.mark.parametrize("answer", [success(TERM, 5, 99), rejection(TERM, 5, 99), success(TERM, 400, 1)])
def test_reply_to_an_unknown_round_or_entry_is_ignored(answer):
    bench = Bench()
    bench.heartbeat()
    bench.sender.answered(B, answer)
    assert (bench.progress.match_index, bench.progress.next_index, bench.progress.is_probing) == (0, 11, True)
    assert len(bench.progress.in_flight) == 1


def test_reply_from_a_non_member_is_ignored():
    bench = Bench()
    bench.heartbeat()
    assert bench.sender.answered(member("x"), success(TERM, 11, 1)) is None
    assert bench.sender.answered(Member("b", "f" * 32), success(TERM, 11, 1)) is None
    assert bench.progress.match_index == 0


def test_nothing_is_sent_to_a_disconnected_member():
    bench = Bench()
    bench.up.clear()
    assert (bench.heartbeat(), bench.flush()) == ([], [])
    assert bench.progress.round == 0


def test_reconnected_member_is_probed_and_older_rejections_are_ignored():
    bench = Bench().settled()
    bench.add(3)
    bench.flush()
    bench.sender.reconnected(B)
    assert bench.progress.in_flight_bytes == 0
    assert bench.answer(sign_of_life(TERM, 11, 1)) == [(3, 10, [11, 12, 13])]
    bench.add(1)
    assert bench.flush() == []
    assert bench.answer(rejection(TERM, 5, 2)) == []
    assert bench.progress.next_index == 14
    bench.answer(success(TERM, 14, 3))
    assert not bench.progress.is_probing


def test_entries_that_a_heartbeat_finds_missing_are_resent():
    bench = Bench().settled()
    bench.add(2)
    bench.flush()
    bench.now += IN_FLIGHT_TIMEOUT_S + 0.01
    ((number, previous, indexes),) = bench.heartbeat()
    assert (previous, indexes, len(bench.progress.in_flight)) == (12, [], 0)
    assert bench.answer(rejection(TERM, 11, number)) == [(number + 1, 10, [11, 12])]


def test_unresponsive_member_gets_at_most_one_append_per_heartbeat():
    bench = Bench().settled()
    bench.add(1)
    bench.flush()
    bench.now += IN_FLIGHT_TIMEOUT_S + 0.01
    bench.add(3 * WINDOW_MESSAGES, APPEND_BYTES)
    assert len(bench.heartbeat()) <= 1
    assert bench.flush() == []


def test_receipt_confirms_the_lease_but_does_not_raise_the_match_index():
    bench = Bench().settled()
    bench.now = 107.0
    bench.add(1)
    bench.flush()
    bench.now = 107.4
    bench.answer(sign_of_life(TERM, 12, 2))
    assert (bench.progress.confirmed_s, bench.progress.heard_s, bench.progress.match_index) == (107.0, 107.4, 10)


def test_reply_before_fsync_does_not_open_the_flow_control_window():
    """A follower may reply before its fsync to show that it is alive.

    If its disk has stalled, more appends would fill its memory.
    """
    bench = Bench().settled()
    for _ in range(5):
        bench.add(WINDOW_MESSAGES, APPEND_BYTES)
        bench.flush()
        bench.answer(sign_of_life(TERM, 11, bench.progress.round))
    unanswered = sum(len(command) for command, index, _ in bench.log[:] if 10 < index < bench.progress.next_index)
    assert unanswered <= WINDOW_BYTES + APPEND_BYTES + 1


@pytest.mark.spec("B401")
def test_reply_confirms_the_time_at_which_its_request_was_sent():
    bench = Bench()
    for second in (101.0, 102.0, 103.0):
        bench.now = second
        bench.heartbeat()
    bench.now = 109.0
    assert bench.progress.confirmed_s < 0
    bench.answer(success(TERM, 11, 2))
    assert bench.progress.confirmed_s == 102.0
    bench.answer(success(TERM, 11, 1))
    assert bench.progress.confirmed_s == 102.0
    bench.answer(success(TERM, 11, 2))
    assert bench.progress.confirmed_s == 102.0
    bench.answer(success(TERM, 11, 3))
    assert bench.progress.confirmed_s == 103.0


def test_number_of_remembered_send_times_is_bounded():
    bench = Bench()
    for second in range(ROUNDS_KEPT + 10):
        bench.now = float(second)
        bench.heartbeat()
    assert len(bench.progress.sent_s) == ROUNDS_KEPT
    bench.answer(success(TERM, 11, 5))
    assert bench.progress.confirmed_s == -1.0


class TestSnapshots:
    def test_member_that_needs_trimmed_entries_gets_an_offer_with_every_heartbeat(self):
        bench = Bench(entries(20, 30, 2))
        bench.heartbeat()
        assert bench.answer(rejection(TERM, 5, 1)) == []
        assert bench.flush() == []
        assert bench.heartbeat() == [SnapshotOffer(TERM, 2, 20, 2)]
        assert bench.heartbeat() == [SnapshotOffer(TERM, 3, 20, 2)]
        bench.answer(sign_of_life(TERM, 5, 3))
        assert bench.progress.confirmed_s == bench.now

    @pytest.mark.parametrize("is_trimmed", [False, True])
    def test_follower_that_needs_a_compacted_entry_is_offered_a_snapshot(self, is_trimmed):
        """After a snapshot, the leader's log begins with empty placeholder entries, which must never be replicated."""
        log = [(BASE_COMMAND, 19, 2), (BASE_COMMAND, 20, 2), *entries(21, 25, 2)][is_trimmed:]
        for wanted in (19, 20):
            bench = Bench(log)
            bench.heartbeat()
            assert bench.answer(rejection(TERM, wanted, 1)) == []
            assert bench.heartbeat() == [SnapshotOffer(TERM, 2, 20, 2)]
        bench = Bench(log)
        bench.heartbeat()
        assert bench.answer(rejection(TERM, 21, 1)) == [(2, 20, [21, 22, 23, 24, 25])]

    def test_appends_start_after_the_first_entry_of_a_trimmed_log(self):
        """The first entry cannot be appended, because the term of the entry before it is unknown."""
        bench = Bench(entries(20, 30, 2))
        bench.heartbeat()
        assert bench.answer(rejection(TERM, 21, 1)) == [(2, 20, list(range(21, 31)))]

    def test_appends_resume_after_an_installed_snapshot(self):
        bench = Bench(entries(20, 30, 2))
        bench.heartbeat()
        bench.answer(rejection(TERM, 5, 1))
        bench.heartbeat()
        assert bench.answer(success(TERM, 27, 0)) == [(3, 26, [27, 28, 29, 30])]
        assert bench.progress.match_index == 26

    def test_trimming_past_a_member_switches_to_snapshot_offers(self):
        bench = Bench()
        bench.heartbeat()
        bench.answer(rejection(TERM, 3, 1))
        bench.answer(rejection(TERM, 3, 2))
        bench.log.trim(8)
        assert bench.answer(rejection(TERM, 4, 3)) == []
        assert bench.heartbeat() == [SnapshotOffer(TERM, 4, 8, 2)]


class TestMembers:
    def test_remaining_members_keep_their_progress_when_the_configuration_changes(self):
        bench = Bench().settled()
        bench.sender.set_members([member("c"), B])
        assert bench.progress.match_index == 10
        assert [progress.member for progress in bench.sender.progress()] == [member("c"), B]
        bench.sender.set_members([member("c")])
        assert bench.progress is None

    def test_nothing_is_sent_to_a_member_without_a_journal(self):
        bench = Bench()
        bench.sender.set_members([B, Member("c", "")])
        assert [progress.member for progress in bench.sender.progress()] == [B]

    def test_reply_from_before_a_removal_confirms_nothing_after_rejoining(self):
        bench = Bench()
        bench.now = 101.0
        bench.heartbeat()
        bench.sender.set_members([])
        bench.sender.set_members([B])
        bench.now = 105.0
        bench.heartbeat()
        bench.sender.answered(B, sign_of_life(TERM, 1, 1))
        assert bench.progress.confirmed_s < 105.0

    def test_slow_member_does_not_delay_the_others(self):
        bench = Bench(members="bc")
        bench.sender.send(is_heartbeat=True)
        bench.take()
        bench.answer(success(TERM, 11, 1), "c")
        bench.add(2)
        bench.sender.send(is_heartbeat=False)
        assert [name for name, _ in bench.sent] == ["c"]


@pytest.mark.spec("O437")
def test_answered_append_postpones_the_heartbeat_and_an_unanswered_one_does_not():
    bench = Bench()
    bench.settled()
    bench.now = 101.0
    bench.add(1)
    bench.flush()
    bench.answer(success(TERM, bench.log[-1].index + 1, bench.progress.round))
    bench.now = 102.0
    bench.add(1)
    bench.flush()
    assert (bench.sender.keep_confirmed(2.0), bench.take()) == (103.0, [])
    bench.now = 103.0
    assert (bench.sender.keep_confirmed(2.0), len(bench.take())) == (105.0, 1)


@pytest.mark.parametrize(("up", "heartbeats"), [("bc", 2), ("b", 0)])
def test_silent_follower_causes_heartbeats_only_while_it_is_reachable(up, heartbeats):
    bench = Bench(members="bc")
    bench.settled()
    bench.up = set(up)
    bench.sender.keep_confirmed(1000.0)
    assert len(bench.sent) == heartbeats
