"""Deadlines of a queue group: each pending message has one, whichever member holds it."""

from array import array

from server.broker.deadlines import PRUNE_MIN
from server.broker.delivery.queue_group_schedule import QueueGroupSchedule
from server.broker.delivery.schedule import RANGE_MAX, SLACK_NS
from store.entries.holders import Holders

S = 1_000_000_000


def sent(holders, schedule, slots, due_ns):
    """The next sequences go to `slots`."""
    schedule.add(due_ns, range(holders.last + 1, holders.last + 1 + len(slots)), slots)
    holders.append(array("H", slots))


def test_due_messages_come_in_steps_without_the_acked_ones():
    """B261, B270, B440: not earlier than the slack allows, and at most RANGE_MAX at a time."""
    holders = Holders(0)
    schedule = QueueGroupSchedule(holders)
    sent(holders, schedule, [1, 2] * RANGE_MAX, S)
    assert schedule.take_due(S - SLACK_NS - 1) == []
    assert schedule.take_due(S - SLACK_NS) == [(seq, 2 - seq % 2, S) for seq in range(1, RANGE_MAX + 1)]
    holders.take(RANGE_MAX + 1)
    assert [seq for seq, _, _ in schedule.take_due(S)] == list(range(RANGE_MAX + 2, 2 * RANGE_MAX + 1))
    assert schedule.next_due_ns is None


def test_deadlines_of_a_member_that_left_do_not_count_for_its_successor():
    """B312: a new member in the same slot that gets the same message has only the new deadline."""
    holders = Holders(0)
    schedule = QueueGroupSchedule(holders)
    sent(holders, schedule, [1, 2], S)
    sent(holders, schedule, [1, 2], 2 * S)
    schedule.suspend(1)
    assert schedule.take_due(S) == [(2, 2, S)]
    schedule.reset([1])
    schedule.add_each([(1, 1, 4 * S), (3, 1, 3 * S)])
    assert schedule.take_due(2 * S) == [(4, 2, 2 * S)]
    assert schedule.take_due(4 * S) == [(1, 1, 4 * S), (3, 1, 3 * S)]


def test_one_unacked_message_does_not_keep_the_entries_after_it():
    """B263: acknowledged entries are dropped long before they are due."""
    holders = Holders(0)
    schedule = QueueGroupSchedule(holders)
    sent(holders, schedule, [1], S)
    for number in range(10 * PRUNE_MIN):
        sent(holders, schedule, [1], S + number)
        holders.take(holders.last)
    steps = 0
    due = []
    while schedule.next_due_ns is not None:
        due += schedule.take_due(2 * S)
        steps += 1
    assert due == [(1, 1, S)]
    assert steps <= 2 * PRUNE_MIN // RANGE_MAX
