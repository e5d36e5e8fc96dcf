"""Redelivery deadlines of one subscription: interval, slack and order."""

import pytest

from server.broker.delivery.schedule import (
    MERGE_NS,
    PRUNE_MIN_ENTRIES,
    SLACK_NS,
    Due,
    Schedule,
    backoff_ns,
    next_periodic_deadline,
)

S = 1_000_000_000


def popped(schedule, now_ns):
    found = []
    while (entry := schedule.pop_due(now_ns)) is not None:
        found.append(entry)
    return found


def test_message_is_due_one_ack_wait_after_sending():
    """B234, B261: not before the ack wait less the slack."""
    schedule = Schedule(1 * S)
    schedule.sent(1, 5, 100 * S)
    assert popped(schedule, 101 * S - SLACK_NS - 1) == []
    assert popped(schedule, 101 * S - SLACK_NS) == [Due(101 * S, 1, 5)]


def test_rhythm_is_kept():
    """B260: sent at 0.30 and 0.80 with ack wait 1 s, again at 1.30, 1.80, 2.30, 2.80 although the rounds are late."""
    schedule = Schedule(S)
    schedule.sent(1, 1, 300_000_000)
    schedule.sent(2, 2, 800_000_000)
    seen = []
    for now_ns in (1_304_000_000, 1_809_000_000, 2_301_000_000, 2_800_000_000):
        for entry in popped(schedule, now_ns):
            seen.append((entry.due_ns // 10_000_000, entry.first))
            schedule.add(next_periodic_deadline(entry.due_ns, S, now_ns), entry.first, entry.last)
    assert seen == [(130, 1), (180, 2), (230, 1), (280, 2)]


def test_deadline_long_past_gives_no_burst():
    """B264: once per ack wait, however old the deadline is."""
    schedule = Schedule(S)
    schedule.add(5 * S, 1, 1)
    (entry,) = popped(schedule, 100 * S)
    schedule.add(next_periodic_deadline(entry.due_ns, S, 100 * S), 1, 1)
    assert popped(schedule, 100 * S) == []
    assert popped(schedule, 101 * S) == [Due(101 * S, 1, 1)]


def test_round_is_ordered_by_deadline_then_sequence():
    """B262."""
    schedule = Schedule(S)
    for due_ns, seq in ((30, 4), (10, 9), (10, 3), (20, 1)):
        schedule.add(due_ns, seq, seq)
    assert [entry.first for entry in popped(schedule, S)] == [3, 9, 1, 4]


def test_sends_close_together_share_an_entry():
    """The number of entries is bounded by time, not by messages; the later deadline counts."""
    schedule = Schedule(S)
    schedule.sent(1, 2, 0)
    schedule.sent(3, 4, MERGE_NS - 1)
    schedule.sent(5, 6, 2 * MERGE_NS)
    schedule.sent(9, 9, 2 * MERGE_NS)
    assert popped(schedule, 9 * S) == [
        Due(S + MERGE_NS - 1, 1, 4),
        Due(S + 2 * MERGE_NS, 5, 6),
        Due(S + 2 * MERGE_NS, 9, 9),
    ]


def test_steady_traffic_does_not_move_a_deadline():
    """B251, B260: sends every millisecond share entries, but none is later than the merge allows."""
    schedule = Schedule(S)
    for seq in range(1, 2001):
        schedule.sent(seq, seq, seq * 1_000_000)
    entries = popped(schedule, 100 * S)
    assert entries[0].due_ns < S + 1_000_000 + MERGE_NS
    assert all(entry.due_ns - S - entry.first * 1_000_000 < MERGE_NS for entry in entries)
    assert len(entries) == 400


def test_acked_front_is_forgotten():
    """Entries below the floor would fire for nothing."""
    schedule = Schedule(S)
    schedule.sent(1, 5, 0)
    schedule.sent(6, 9, S)
    schedule.forget_below(6)
    assert len(schedule) == 1
    assert schedule.next_due_ns == 2 * S


def test_entries_without_pending_messages_go():
    """A message that is never acked does not retain the entries of all later messages."""
    schedule = Schedule(3600 * S)
    most = 0
    for number in range(5 * PRUNE_MIN_ENTRIES):
        schedule.prune(lambda first, last: first <= 7 <= last or first >= number)  # noqa: B023  called at once
        schedule.sent(number, number, 2 * number * MERGE_NS)
        most = max(most, len(schedule))
    assert most == PRUNE_MIN_ENTRIES
    assert popped(schedule, 3600 * S + 14 * MERGE_NS) == [Due(3600 * S + 14 * MERGE_NS, 7, 7)]


# ---- messages that wait for another time than the ack wait


@pytest.mark.parametrize(
    ("backoff", "waits"), [((), [0, 0, 0, 0]), ((5,), [0, 5, 5, 5]), ((5, 7), [0, 5, 7, 7]), ((7, 5, 9), [0, 7, 5, 9])]
)
def test_backoff_begins_behind_the_first_redelivery(backoff, waits):
    """B275: the last value counts for all others."""
    assert [backoff_ns([wait * S for wait in backoff], count) / S for count in range(4)] == waits


def test_backoff_is_longer_than_the_slack():
    """B275: otherwise a message would be due again as soon as it is sent."""
    assert backoff_ns([1], 1) > SLACK_NS


def test_long_wait_does_not_keep_new_messages_from_sharing_deadlines():
    """B275: a message that waits for an hour adds no schedule entries for those sent every millisecond meanwhile."""
    schedule = Schedule(S)
    schedule.wait(1, 1, 3600 * S)
    for seq in range(2, 2002):
        schedule.sent(seq, seq, seq * 1_000_000)
    assert len(schedule) == 401
    assert len(popped(schedule, 100 * S)) == 400
    assert popped(schedule, 3600 * S) == [Due(3600 * S, 1, 1)]
    assert (schedule.next_due_ns, len(schedule)) == (None, 0)


def test_waits_of_both_kinds_come_in_order():
    """B262, B275: by deadline, equal ones by sequence."""
    schedule = Schedule(S)
    schedule.sent(5, 6, 10 * S)
    schedule.wait(7, 8, 11 * S)
    schedule.wait(1, 2, 11 * S)
    schedule.wait(3, 4, 10 * S)
    assert schedule.next_due_ns == 10 * S
    assert popped(schedule, 11 * S) == [Due(10 * S, 3, 4), Due(11 * S, 1, 2), Due(11 * S, 5, 6), Due(11 * S, 7, 8)]


def test_acked_messages_that_waited_long_are_forgotten():
    """B263: no timer fires for fully acked messages, and hours of such traffic use no memory."""
    schedule = Schedule(S)
    schedule.wait(1, 1, 3600 * S)
    schedule.wait(2, 3, 3600 * S)
    schedule.forget_below(4)
    assert schedule.next_due_ns is None
    most = 0
    for seq in range(5 * PRUNE_MIN_ENTRIES):
        schedule.prune(lambda first, last: first <= 7 <= last)
        schedule.wait(seq, seq, 3600 * S + seq)
        most = max(most, len(schedule))
    assert most <= PRUNE_MIN_ENTRIES + 1
    assert schedule.next_due_ns == 3600 * S + 7
