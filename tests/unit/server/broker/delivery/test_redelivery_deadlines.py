"""Redelivery deadlines: interval, slack and order. Each pending message has one, whichever member holds it."""

from array import array

import pytest

from server.broker.deadlines import PRUNE_MIN
from server.broker.delivery.alarms import NEVER_NS
from server.broker.delivery.redelivery_deadlines import (
    MERGE_NS,
    RANGE_MAX,
    SLACK_NS,
    RedeliveryDeadlines,
    backoff_ns,
    next_periodic_deadline,
)
from server.broker.ingest.ack_windows import AckWindow, GroupWindow
from server.broker.ingest.open_batch import NO_CHANNEL
from store.entries.holders import Holders

S = 1_000_000_000


class Plain:
    def __init__(self):
        self.window = AckWindow(NO_CHANNEL, 1, 10**6, 1)
        self.deadlines = RedeliveryDeadlines(self.window)

    def send(self, count, due_ns):
        first = self.window.next_seq
        self.window.sent_to(first + count)
        self.deadlines.extend(first, first + count - 1, due_ns, self.window.floor)

    def due(self, now_ns):
        """Return the sequence and deadline of each due message, in the order of their redelivery."""
        found = []
        while self.deadlines.next_due_ns <= now_ns + SLACK_NS:
            found += [(seq, due_ns) for seq, _, due_ns in self.deadlines.take_due(now_ns, by_deadline=True)]
        return found


class Group:
    def __init__(self):
        self.holders = Holders(0)
        self.deadlines = RedeliveryDeadlines(GroupWindow(NO_CHANNEL, self.holders))

    def send(self, slots, due_ns):
        self.deadlines.add(due_ns, range(self.holders.last + 1, self.holders.last + 1 + len(slots)), slots)
        self.holders.append(array("H", slots))

    def due(self, now_ns):
        return self.deadlines.take_due(now_ns, by_deadline=False)


@pytest.mark.spec("B234", "B261")
def test_message_is_due_one_ack_wait_after_sending():
    plain = Plain()
    plain.send(2, S)
    assert plain.deadlines.take_due(S - SLACK_NS - 1, by_deadline=True) == []
    assert plain.due(S - SLACK_NS) == [(1, S), (2, S)]


@pytest.mark.spec("B260")
def test_a_late_redelivery_does_not_shift_the_next_deadline():
    assert next_periodic_deadline(S, S, S + 9_000_000) == 2 * S


@pytest.mark.spec("B264")
def test_a_deadline_long_past_causes_no_burst_of_redeliveries():
    assert next_periodic_deadline(5 * S, S, 100 * S) == 101 * S


@pytest.mark.spec("B262")
def test_round_is_ordered_by_deadline_then_sequence():
    plain = Plain()
    plain.send(4, 5 * S)
    for due_ns, seq in ((30, 3), (10, 4), (10, 2), (20, 1)):
        plain.deadlines.postpone([seq], due_ns)
    assert plain.due(9 * S) == [(2, 10), (4, 10), (1, 20), (3, 30)]


@pytest.mark.spec("B251", "B260", "B275")
def test_steady_traffic_shares_schedule_entries_without_moving_a_deadline():
    plain = Plain()
    plain.send(1, 0)
    plain.deadlines.postpone([1], 3600 * S)
    for seq in range(2, 2002):
        plain.send(1, S + seq * 1_000_000)
    assert len(plain.deadlines) == 402
    due = plain.due(100 * S)
    assert [seq for seq, _ in due] == list(range(2, 2002))
    assert all(0 <= due_ns - S - seq * 1_000_000 < MERGE_NS for seq, due_ns in due)
    assert plain.due(3600 * S) == [(1, 3600 * S)]


@pytest.mark.spec("B263")
def test_acked_messages_need_no_timer():
    plain = Plain()
    plain.send(2, S)
    plain.send(1, 2 * S)
    plain.window.ack_all([1, 2, 3])
    assert plain.deadlines.take_due(0, by_deadline=True) == []
    assert plain.deadlines.next_due_ns == NEVER_NS


@pytest.mark.spec("B263")
def test_acked_entries_are_pruned_even_after_an_unacked_one():
    group = Group()
    group.send([1], S)
    for number in range(10 * PRUNE_MIN):
        group.send([1], S + number)
        group.holders.take(group.holders.last)
    assert len(group.deadlines) <= 2 * PRUNE_MIN
    assert group.due(2 * S) == [(1, 1, S)]


@pytest.mark.spec("B270", "B440")
def test_due_messages_come_in_steps_without_the_acked_ones():
    group = Group()
    group.send([1, 2] * RANGE_MAX, S)
    assert group.due(S) == [(seq, 2 - seq % 2, S) for seq in range(1, RANGE_MAX + 1)]
    group.holders.take(RANGE_MAX + 1)
    assert [seq for seq, _, _ in group.due(S)] == list(range(RANGE_MAX + 2, 2 * RANGE_MAX + 1))
    assert group.deadlines.next_due_ns == NEVER_NS


@pytest.mark.spec("B312")
def test_redelivery_deadlines_of_a_queue_member_that_left_do_not_apply_to_its_replacement():
    group = Group()
    group.send([1, 2], S)
    group.send([1, 2], 2 * S)
    group.deadlines.suspend(1)
    assert group.due(S) == [(2, 2, S)]
    group.deadlines.reset([1])
    group.deadlines.add_each([(1, 1, 4 * S), (3, 1, 3 * S)])
    assert group.due(2 * S) == [(4, 2, 2 * S)]
    assert group.due(4 * S) == [(1, 1, 4 * S), (3, 1, 3 * S)]


@pytest.mark.spec("B275")
@pytest.mark.parametrize(
    ("backoff", "waits"), [((), [0, 0, 0, 0]), ((5,), [0, 5, 5, 5]), ((5, 7), [0, 5, 7, 7]), ((7, 5, 9), [0, 7, 5, 9])]
)
def test_backoff_begins_after_the_first_redelivery_and_repeats_its_last_value(backoff, waits):
    assert [backoff_ns([wait * S for wait in backoff], count) / S for count in range(4)] == waits


@pytest.mark.spec("B275")
def test_a_tiny_redelivery_backoff_is_raised_above_the_timer_tolerance():
    """A redelivery may be 15 ms early, so a shorter backoff would be over immediately."""
    assert backoff_ns([1], 1) > SLACK_NS
