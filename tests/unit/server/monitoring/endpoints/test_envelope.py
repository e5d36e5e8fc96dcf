"""Covers server/monitoring/endpoints/envelope.py."""

import pytest

from server.monitoring.endpoints.envelope import identity, paginate, paging
from server.monitoring.endpoints.query import read_query
from tests.support.monitoring_source import GROUPED
from tests.unit.server.monitoring.page_harness import ZONE, source_of

NAMES = ["a", "b", "c", "d", "e"]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", NAMES),
        ("offset=0&limit=2", ["a", "b"]),
        ("offset=2&limit=2", ["c", "d"]),
        ("offset=4&limit=2", ["e"]),
        ("offset=5&limit=2", []),
        ("offset=99", []),
        (f"offset={1 << 63}&limit={1 << 63}", []),
        (f"limit={1 << 63}", NAMES),
        ("offset=-3&limit=-3", NAMES),
    ],
)
def test_the_part_of_a_list_that_is_asked_for(query, expected):
    """O327: beyond the end there is nothing."""
    assert paginate(NAMES, read_query(query)) == expected


@pytest.mark.parametrize(
    ("query", "offset", "limit"),
    [("", "0", "1024"), ("offset=99&limit=3", "99", "3"), ("offset=-1&limit=x", "0", "1024")],
)
def test_what_counts_is_echoed(query, offset, limit):
    """O325, O327: also an offset beyond the end."""
    assert paging(read_query(query), count=0, total=5) == [
        ("offset", offset),
        ("limit", limit),
        ("count", "0"),
        ("total", "5"),
    ]


def test_whose_figures_and_when():
    """O325."""
    assert identity(source_of(None), ZONE) == [
        ("cluster_id", '"orders"'),
        ("server_id", '"k3Jd81Lw0ZQpVx7RtYb2Nc"'),
        ("now", '"2031-03-28T10:20:30.5+02:00"'),
    ]


def test_whose_figures_in_a_group():
    """O474: no key for those that have none, as above."""
    source = source_of(None)
    source.current = GROUPED
    assert identity(source, ZONE)[:2] == [("cluster_id", '"orders"'), ("cluster_group", '"eu"')]
