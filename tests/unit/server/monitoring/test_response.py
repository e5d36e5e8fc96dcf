"""Joining the fragments of a response into chunks of bounded CPU cost."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.monitoring.response import CHUNK_US, Fragment, into_chunks

parts = st.lists(st.builds(Fragment, st.text(max_size=3), st.floats(0, 1.5 * CHUNK_US)), max_size=20)


@given(parts)
def test_chunks_contain_the_text_of_all_fragments(made):
    assert "".join(into_chunks(made)) == "".join(part.text for part in made)


@pytest.mark.spec("O311")
@pytest.mark.slow
@given(parts)
def test_chunk_ends_once_its_cost_reaches_the_limit(made):
    taken: list[float] = []

    def watched():
        for part in made:
            taken.append(part.cost_us)
            yield part

    for _ in into_chunks(watched()):
        assert sum(taken[:-1]) < CHUNK_US
        taken.clear()


@pytest.mark.spec("O311")
def test_fragments_are_generated_lazily():
    made = []

    def parts_of_half():
        for number in range(4):
            made.append(number)
            yield Fragment(str(number), CHUNK_US / 2)

    pieces = into_chunks(parts_of_half())
    assert made == []
    assert [(piece, len(made)) for piece in pieces] == [("01", 2), ("23", 4)]


@pytest.mark.spec("O311")
def test_response_chunk_ends_when_its_cpu_budget_is_used_even_if_it_is_empty():
    """Long work must yield to the event loop even if it produces no output."""
    assert list(into_chunks([Fragment("", CHUNK_US), Fragment("a", 0)])) == ["", "a"]


def test_cheap_response_is_one_chunk():
    assert list(into_chunks([Fragment("a", 1)] * 10)) == ["a" * 10]


def test_empty_response_has_no_chunks():
    assert list(into_chunks([])) == []
