"""Covers server/monitoring/response.py."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.monitoring.response import CHUNK_US, Fragment, into_chunks

parts = st.lists(st.builds(Fragment, st.text(max_size=3), st.floats(0, 1.5 * CHUNK_US)), max_size=20)


@given(parts)
def test_nothing_is_lost(made):
    """The pieces together are the parts together."""
    assert "".join(into_chunks(made)) == "".join(part.text for part in made)


@pytest.mark.slow
@given(parts)
def test_a_piece_ends_where_it_costs_enough(made):
    """O311: less its last part, no piece reaches the bound, so that it goes beyond by one part at most."""
    taken: list[float] = []

    def watched():
        for part in made:
            taken.append(part.cost_us)
            yield part

    for _ in into_chunks(watched()):
        assert sum(taken[:-1]) < CHUNK_US
        taken.clear()


def test_parts_are_made_when_their_piece_is_taken():
    """O311: nothing is made ahead."""
    made = []

    def parts_of_half():
        for number in range(4):
            made.append(number)
            yield Fragment(str(number), CHUNK_US / 2)

    pieces = into_chunks(parts_of_half())
    assert made == []
    assert [(piece, len(made)) for piece in pieces] == [("01", 2), ("23", 4)]


def test_a_part_without_text_still_ends_a_piece():
    """O311: long work yields to the event loop even if it produced no output."""
    assert list(into_chunks([Fragment("", CHUNK_US), Fragment("a", 0)])) == ["", "a"]


def test_cheap_pages_are_one_piece():
    """Such a page can be sent with its length."""
    assert list(into_chunks([Fragment("a", 1)] * 10)) == ["a" * 10]


def test_nothing_is_no_piece():
    """An empty page has no piece."""
    assert list(into_chunks([])) == []
