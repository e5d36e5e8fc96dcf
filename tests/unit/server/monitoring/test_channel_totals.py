"""Covers server/monitoring/channel_totals.py."""

from server.monitoring.channel_totals import SLICE_SIZE, Totals, totals
from store.entries.operations import DeleteChannel, Limits
from store.machine.state import Channel, State
from tests.unit.server.monitoring.page_harness import AUDIT, ORDERS, busy


def summed(state, between=lambda: None):
    """The sums, and how many parts they took."""
    parts = totals(state)
    number = 0
    while True:
        try:
            part = next(parts)
        except StopIteration as stop:
            return stop.value, number
        assert part.text == ""
        number += 1
        between()


def crowded(count: int) -> State:
    """Channels of 2 messages each, 100 bytes and 2 * 40 of overhead."""
    state = State()
    for number in range(1, count + 1):
        name = f"c{number}"
        channel = Channel(number, name, Limits(0, 0, 40), first_seq=4, last_seq=5, total_bytes=100)
        state.channels[name] = state.channels_by_id[number] = channel
    return state


def test_sums_of_all_channels():
    """O321, O336: totals of messages, bytes as limits count them, offline durable queue groups and removed messages."""
    assert summed(busy().state)[0] == Totals(msgs=13, counted_bytes=858, offline_groups=1, ever_stored=18)


def test_no_channels():
    """A new server."""
    assert summed(State()) == (Totals(0, 0, 0, 0), 0)


def test_many_channels_take_several_parts():
    """O311: the event loop runs between any two groups of channels, and each channel is counted once."""
    for count, number in ((SLICE_SIZE, 0), (SLICE_SIZE + 1, 1), (2 * SLICE_SIZE, 1), (2 * SLICE_SIZE + 1, 2)):
        assert summed(crowded(count)) == (Totals(2 * count, 180 * count, 0, 5 * count), number)


def test_channels_may_go_meanwhile():
    """O311: channels that are deleted between two shares still count, new ones do not yet."""
    state = crowded(2 * SLICE_SIZE)

    def between():
        state.channels.clear()
        state.channels["new"] = Channel(1 << 20, "new", Limits(0, 0, 0))

    assert summed(state, between)[0].msgs == 4 * SLICE_SIZE


def test_sums_follow_the_state():
    """O317: stored now."""
    machine = busy()
    machine.apply(DeleteChannel(AUDIT), DeleteChannel(ORDERS))
    assert summed(machine.state)[0] == Totals(msgs=3, counted_bytes=198, offline_groups=1, ever_stored=8)
