"""Builds the progress reports of a subscription or queue group, and reads its delivery counts."""

from array import array

import pytest

from store.entries.operations import GroupProgress, Progress
from tests.unit.store.builders import SETUP, Machine, messages, subscribe

LAST = 10

both_kinds = pytest.mark.parametrize("group", ["", "g"])


def sent(group, last=LAST):
    """Return a progress report in which all messages up to `last` are pending."""
    if group:
        return GroupProgress(1, last, 0, (), (), 1, array("H", [1] * last).tobytes())
    return Progress(1, last, 0, ())


def report(group, *, floor=0, acked=(), **counts):
    if group:
        return GroupProgress(1, 0, floor, acked, (), 0, b"", **counts)
    return Progress(1, 0, floor, tuple((seq, seq) for seq in acked), **counts)


def pending(group, last=LAST):
    machine = Machine(*SETUP)
    machine.publish(1, messages(1, last))
    assert not any(machine.apply(subscribe(1, durable="d", queue_group=group), sent(group, last)))
    return machine


def counts(state, number=1):
    record = state.groups.get(number) or state.subscriptions[number]
    return {seq: record.tallies.at(seq) for seq in range(LAST + 2) if record.tallies.at(seq)}, record.lost
