"""The identity and paging fields that the streaming endpoints share."""

import pytest

from server.monitoring.endpoints.envelope import identity, paginate, paging
from server.monitoring.endpoints.query import read_query
from tests.support.monitoring.source import GROUPED
from tests.unit.server.monitoring.page_harness import ZONE, source_of

NAMES = ["a", "b", "c", "d", "e"]


@pytest.mark.spec("O327")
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
def test_offset_and_limit_select_part_of_a_list(query, expected):
    assert paginate(NAMES, read_query(query)) == expected


@pytest.mark.spec("O325", "O327")
@pytest.mark.parametrize(
    ("query", "offset", "limit"),
    [("", 0, 1024), ("offset=99&limit=3", 99, 3), ("offset=-1&limit=x", 0, 1024)],
)
def test_effective_offset_and_limit_are_echoed(query, offset, limit):
    assert list(paging(read_query(query), count=0, total=5).items()) == [
        ("offset", offset),
        ("limit", limit),
        ("count", 0),
        ("total", 5),
    ]


@pytest.mark.spec("O325")
def test_identity_has_cluster_id_server_id_and_time():
    assert list(identity(source_of(None), ZONE).items()) == [
        ("cluster_id", "orders"),
        ("server_id", "k3Jd81Lw0ZQpVx7RtYb2Nc"),
        ("now", "2031-03-28T10:20:30.5+02:00"),
    ]


@pytest.mark.spec("O474")
def test_identity_includes_the_cluster_group_if_configured():
    source = source_of(None)
    source.current = GROUPED
    assert list(identity(source, ZONE).items())[:2] == [("cluster_id", "orders"), ("cluster_group", "eu")]
