"""Compares ranges of sequences with a plain set."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from store.entries.ranges import Ranges

pairs = st.tuples(st.integers(1, 60), st.integers(0, 6)).map(lambda pair: (pair[0], pair[0] + pair[1]))


def as_set(ranges):
    return {seq for first, last in ranges for seq in range(first, last + 1)}


@given(st.lists(pairs))
def test_ranges_behave_like_a_set_and_are_maximal(added):
    ranges = Ranges(added)
    expected = as_set(added)
    assert as_set(ranges.ranges()) == expected
    assert [seq in ranges for seq in range(70)] == [seq in expected for seq in range(70)]
    assert ranges.count() == len(expected)
    assert all(ranges.count_below(end) == sum(seq < end for seq in expected) for end in range(70))
    found = list(ranges.ranges())
    assert all(found[i][1] + 1 < found[i + 1][0] for i in range(len(found) - 1))
    assert len(ranges) == len(found)


@pytest.mark.slow
@given(st.lists(pairs), st.randoms())
def test_order_of_adding_does_not_matter(added, random):
    shuffled = list(added)
    random.shuffle(shuffled)
    assert Ranges(added) == Ranges(shuffled)
    assert Ranges(added).encode() == Ranges(shuffled).encode()


@given(st.lists(pairs), st.integers(0, 70))
@example(added=[(1, 1), (3, 5), (7, 8)], floor=2)
def test_floor_advances_over_contiguous_sequences_and_removes_them(added, floor):
    ranges = Ranges(added)
    expected = as_set(added)
    advanced = floor
    while advanced + 1 in expected:
        advanced += 1
    assert ranges.advance_floor(floor) == advanced
    assert as_set(ranges.ranges()) == {seq for seq in expected if seq > advanced}


@given(st.lists(pairs), st.integers(1, 70), st.integers(0, 70))
def test_gaps_are_the_complement_of_the_ranges(added, first, length):
    last = first + length - 1
    expected = set(range(first, last + 1)) - as_set(added)
    assert as_set(Ranges(added).gaps(first, last)) == expected


@given(st.lists(st.tuples(st.integers(1, 2**60), st.integers(0, 2**40)).map(lambda p: (p[0], p[0] + p[1]))))
def test_ranges_round_trip(added):
    ranges = Ranges(added)
    assert Ranges.decode(ranges.encode()) == ranges


def test_encoding_is_compact():
    assert Ranges([(5, 9), (200, 200)]).encode() == bytes([5, 4, 0xBF, 0x01, 0])
    assert Ranges().encode() == b""


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (bytes([5]), "incomplete"),
        (bytes([5, 0x80]), "incomplete"),
        (bytes([5, 0, 1, 0]), "begins at 6, allowed: at least 7"),
        (bytes([5, 0, 0, 0]), "begins at 5, allowed: at least 7"),
    ],
)
def test_invalid_encoding_is_refused_with_the_reason(data, text):
    with pytest.raises(ValueError, match=text):
        Ranges.decode(data)


def test_ranges_are_not_equal_to_a_list():
    assert Ranges([(1, 2)]) != [(1, 2)]
    assert repr(Ranges([(1, 2)])) == "Ranges([(1, 2)])"
