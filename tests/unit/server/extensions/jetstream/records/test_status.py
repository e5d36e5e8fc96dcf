"""The record of lost messages has an exact count and a bounded size."""

from server.extensions.jetstream.records.status import SHOWN_RANGES_MAX, Losses


def test_adjacent_ranges_are_joined():
    assert Losses().plus(3, 4).plus(5, 9).plus(11, 11) == Losses(8, ((3, 9), (11, 11)))


def test_old_ranges_are_only_counted():
    losses = Losses()
    for seq in range(0, 200, 2):
        losses = losses.plus(seq, seq)
    assert (losses.count, len(losses.ranges), losses.ranges[-1]) == (100, SHOWN_RANGES_MAX, (198, 198))
