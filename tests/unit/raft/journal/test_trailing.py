import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.journal.trailing import TRAILING_BYTES_MAX, TRAILING_ENTRIES_MAX, TrailingBounds, TrailingEntries

NOTHING = TrailingBounds(0, 0)


def test_entries_are_not_trimmed_before_they_are_durable():
    trailing = TrailingEntries()
    trailing.applied(10, 10, 1000)
    assert trailing.trim_index(9, NOTHING) == 0
    assert trailing.trim_index(10, NOTHING) == 10


def test_oldest_entries_are_trimmed_down_to_the_byte_limit():
    trailing, bounds = TrailingEntries(), TrailingBounds(entries_max=1000, bytes_max=250)
    for last_index in (10, 20, 30, 40):
        trailing.applied(last_index, 10, 100)
    assert trailing.trim_index(40, bounds) == 20
    trailing.applied(50, 10, 100)
    assert trailing.trim_index(50, bounds) == 30


def test_oldest_entries_are_trimmed_down_to_the_entry_limit():
    trailing, bounds = TrailingEntries(), TrailingBounds(entries_max=25, bytes_max=10**9)
    for last_index in (10, 20, 30, 40):
        trailing.applied(last_index, 10, 1)
    assert trailing.trim_index(40, bounds) == 20


@pytest.mark.spec("O47", "O419")
def test_default_limits_are_10240_entries_and_64_mib():
    assert TrailingBounds() == TrailingBounds(10240, 64 * 1024 * 1024)
    for entries, size in ((TRAILING_ENTRIES_MAX, 1), (1, TRAILING_BYTES_MAX)):
        trailing = TrailingEntries()
        trailing.applied(entries, entries, size)
        assert trailing.trim_index(entries, TrailingBounds()) == 0
        trailing.applied(entries + 1, 1, 1)
        assert trailing.trim_index(entries + 1, TrailingBounds()) == entries


@given(
    st.integers(0, 60),
    st.integers(0, 500),
    st.lists(st.tuples(st.integers(1, 5), st.integers(1, 200), st.integers(0, 12)), max_size=40),
)
def test_trim_index_never_decreases_or_passes_the_durable_index(entries_max, bytes_max, steps):
    trailing, last, durable, before, sizes = TrailingEntries(), 0, 0, 0, {}
    bounds = TrailingBounds(entries_max, bytes_max)

    def fits(batches):
        return (
            sum(count for count, _ in batches.values()) <= entries_max
            and sum(size for _, size in batches.values()) <= bytes_max
        )

    for count, size, lag in steps:
        last += count
        sizes[last] = count, size
        trailing.applied(last, count, size)
        durable = max(durable, last - lag)
        index = trailing.trim_index(durable, bounds)
        assert before <= index <= durable
        before = index
        kept = {batch: size for batch, size in sizes.items() if batch > index}
        assert fits(kept) or min(kept) > durable
        gone = max((batch for batch in sizes if batch <= index), default=None)
        assert gone is None or not fits(kept | {gone: sizes[gone]})


def test_entries_that_were_applied_before_a_restart_can_be_trimmed():
    trailing = TrailingEntries([(b"command", index, 1) for index in range(1, 6)], applied_index=3)
    assert trailing.trim_index(5, NOTHING) == 3
