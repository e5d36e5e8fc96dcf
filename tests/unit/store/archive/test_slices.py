"""Tests how messages are grouped into archive slices."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.archive.slices import OpenSlice, SliceBounds
from store.entries import block
from tests.unit.store.builders import messages

STEP_NS = 10
OVERHEAD = 40


def units(bounds, content, block_sizes, last):
    """Return the first sequence of each slice up to message `last`, for blocks of these sizes."""
    begins, first_seq = [1], 1
    unit = OpenSlice.at(1)
    for size in block_sizes:
        data = block.encode(content[first_seq - 1 : first_seq - 1 + size])
        end = min(first_seq + size - 1, last)
        while unit.next_seq <= end:
            found = unit.find_end(bounds, first_seq, data, end, OVERHEAD)
            if found:
                begins.append(found)
                unit = OpenSlice.at(found)
        first_seq += size
    return begins


def expected(bounds, content, last):
    """Compute the slice boundaries one message at a time, as a reference."""
    begins, size = [1], 0
    for seq in range(1, last + 1):
        is_full = (
            (bounds.max_msgs and seq - begins[-1] >= bounds.max_msgs)
            or (bounds.max_bytes and size >= bounds.max_bytes)
            or (bounds.max_age_ns and (seq - begins[-1]) * STEP_NS >= bounds.max_age_ns)
        )
        if seq > begins[-1] and is_full:
            begins.append(seq)
            size = 0
        size += len(content[seq - 1]) + OVERHEAD
    return begins


@pytest.mark.spec("O550")
@pytest.mark.parametrize(
    ("bounds", "begins"),
    [
        (SliceBounds(max_msgs=4), [1, 5, 9]),
        (SliceBounds(max_bytes=1), list(range(1, 11))),
        (SliceBounds(max_age_ns=3 * STEP_NS), [1, 4, 7, 10]),
        (SliceBounds(max_msgs=4, max_age_ns=3 * STEP_NS), [1, 4, 7, 10]),
        (SliceBounds(), [1]),
    ],
)
def test_slice_ends_when_it_reaches_any_of_its_limits(bounds, begins):
    assert units(bounds, messages(1, 10, step_ns=STEP_NS), [10], 10) == begins


@pytest.mark.spec("O550")
@given(
    st.lists(st.integers(1, 7), min_size=1, max_size=8),
    st.builds(SliceBounds, st.integers(0, 9), st.integers(0, 700), st.integers(0, 90)),
    st.data(),
)
def test_slice_boundaries_do_not_depend_on_block_sizes(block_sizes, bounds, data):
    content = messages(1, sum(block_sizes), size=30, step_ns=STEP_NS)
    last = data.draw(st.integers(1, len(content)))
    assert units(bounds, content, block_sizes, last) == expected(bounds, content, last)
