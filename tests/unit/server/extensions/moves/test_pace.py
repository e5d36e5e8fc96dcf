"""When a move's copy counts as not catching up (O803)."""

import pytest

from server.extensions.moves.pace import INTERVAL_NS, CopyPace, Shortfall

pytestmark = pytest.mark.spec("O803")

HALF_NS = INTERVAL_NS // 2


def past_the_backlog():
    """Return the pace of a move that began with an empty channel."""
    pace = CopyPace()
    pace.note_fetch(-INTERVAL_NS, wanted=0, count=0, last_seq=0)
    return pace


def after(elapsed_ns, published):
    """Return the pace of a copy that has fetched 100 messages in `elapsed_ns`."""
    pace = past_the_backlog()
    pace.note_fetch(0, wanted=1, count=50, last_seq=1000)
    pace.note_fetch(HALF_NS, wanted=51, count=50, last_seq=1000)
    pace.note_fetch(elapsed_ns, wanted=101, count=50, last_seq=1000 + published)
    return pace


@pytest.mark.parametrize(("published", "expected"), [(99, None), (100, Shortfall(10, 100, 100))])
def test_copy_must_be_faster_than_the_publishers(published, expected):
    assert after(INTERVAL_NS, published).shortfall == expected


@pytest.mark.parametrize(("elapsed_ns", "is_short"), [(INTERVAL_NS - 1, False), (INTERVAL_NS, True)])
def test_only_a_whole_interval_counts(elapsed_ns, is_short):
    assert (after(elapsed_ns, 5000).shortfall is not None) == is_short


@pytest.mark.parametrize(("gap_ns", "is_short"), [(INTERVAL_NS - 1, True), (INTERVAL_NS, False)])
def test_outage_of_the_recipient_does_not_count(gap_ns, is_short):
    assert (after(HALF_NS + gap_ns, 5000).shortfall is not None) == is_short


def test_shortfall_ends_after_an_interval_in_which_the_copy_gains():
    pace = after(INTERVAL_NS, 5000)
    pace.note_fetch(3 * HALF_NS, wanted=151, count=50, last_seq=6000)
    assert pace.shortfall == Shortfall(10, 5000, 100)
    pace.note_fetch(4 * HALF_NS, wanted=201, count=50, last_seq=6099)
    assert pace.shortfall is None


@pytest.mark.parametrize(("published", "expected"), [(0, None), (60, Shortfall(10, 60, 0))])
def test_repeated_request_copies_nothing_and_is_a_shortfall_only_with_publishers(published, expected):
    pace = past_the_backlog()
    for step in range(4):
        pace.note_fetch(step * HALF_NS, wanted=1, count=50, last_seq=1000)
    pace.note_fetch(4 * HALF_NS, wanted=1, count=50, last_seq=1000 + published)
    assert pace.shortfall == expected


def test_messages_that_a_limit_has_removed_do_not_count_as_copied():
    pace = past_the_backlog()
    for step in range(3):
        pace.note_fetch(step * HALF_NS, wanted=1 + 1000 * step, count=2, last_seq=200 + 1000 * step)
    assert pace.shortfall == Shortfall(10, 2000, 4)


@pytest.mark.parametrize(("first", "is_short"), [(1000, False), (1001, True)])
def test_messages_from_before_the_move_are_not_compared_with_new_ones(first, is_short):
    pace = CopyPace()
    pace.note_fetch(0, wanted=1, count=1, last_seq=1000)
    for step in range(3):
        pace.note_fetch(step * HALF_NS, wanted=first, count=1, last_seq=2000 + 1000 * step)
    assert (pace.shortfall is not None) == is_short
