from random import Random

import pytest

from store.machine.range_digests import RANGE, RANGE_BYTES, common, extend, spans, unfinished


def digests(messages, first_seq=1, step=100):
    ranges = bytearray()
    for start in range(0, len(messages), step):
        extend(ranges, first_seq + start, messages[start : start + step])
    return ranges


@pytest.mark.spec("O810")
@pytest.mark.parametrize("sizes", [(1000,), (30, 20_000), (700_000,)])
def test_ranges_have_a_similar_size_and_do_not_depend_on_the_batches(sizes):
    messages = [bytes(size) for size in sizes] * (20 * RANGE_BYTES // sum(sizes))
    ranges = digests(messages)
    assert ranges == digests(messages, step=7)
    assert spans(ranges) == [range(1, len(messages) + 1)]
    assert 14 <= len(ranges) // RANGE.size <= 25


@pytest.mark.spec("O810")
@pytest.mark.parametrize("other", [b"", b"x" * 10_000, bytes(RANGE_BYTES)], ids=len)
def test_differences_affect_only_the_ranges_around_them(other):
    """One replica begins later, ends earlier, and has another message 500."""
    ours = [Random(seq).randbytes(10_000) for seq in range(1, 1001)]
    theirs = [*ours[100:499], other, *ours[500:900]]
    equal = common({1: digests(ours), 2: digests(ours)}, {1: digests(theirs, 101), 2: bytearray()})
    before, after = spans(equal.pop(1))
    assert 101 <= before.start < 200 < 400 < before.stop <= 500 < after.start < 600 < 800 < after.stop <= 901
    assert not equal


@pytest.mark.spec("O810")
def test_last_range_is_completed_with_the_other_nodes_newer_messages():
    messages = [bytes(10_000)] * 200
    ours, theirs = {1: digests(messages[:100]), 2: digests(messages)}, {1: digests(messages), 2: digests(messages)}
    ((channel_id, rest),) = unfinished(ours, theirs).items()
    assert (channel_id, rest.start) == (1, 101)
    extend(ours[1], rest.start, messages[: len(rest)])
    assert common(ours, theirs) == ours
