"""Leaderships are parsed from the real log, and overlapping ones are detected (R7)."""

import time
from datetime import datetime

import pytest

from tests.support.cluster.leadership import (
    BECAME_TEXT,
    HELD_TEXT,
    LEADS_TEXT,
    LOST_TEXT,
    READY_TEXT,
    RELEASED_TEXT,
    Leadership,
    NodeLog,
    check,
    check_changes,
    leaderships,
    leads_in,
    moment_of,
    serving_since_ns,
)
from tests.support.servers.log_reader import Line
from tests.support.servers.processes import Run

S = 1_000_000_000


def lines(*texts: str) -> list[Line]:
    """Build log lines that are one second apart, starting at second 1."""
    return [Line(number * S, text) for number, text in enumerate(texts, start=1)]


def log_of(*texts: str, ended_ns: int | None = None) -> NodeLog:
    """Return the log of a node that ran once."""
    return NodeLog(lines(*texts), [Run(1, 0, 0, ended_ns)], [])


def served(log: NodeLog) -> list[tuple[int | None, int, int]]:
    """Return the term, start and end of each leadership, with times in seconds."""
    found = leaderships("a", log, now_ns=100 * S, wall_offset_ns=None)
    return [(one.term, one.start_ns // S, one.end_ns // S) for one in found]


@pytest.mark.parametrize(
    ("log", "expected"),
    [
        (log_of(f"{BECAME_TEXT} term=3", f"{LEADS_TEXT} term=3", LOST_TEXT), [(3, 2, 3)]),
        (log_of(f"{BECAME_TEXT} term=3", LEADS_TEXT), [(3, 2, 100)]),
        (log_of(f"{LEADS_TEXT} term=3", ended_ns=7 * S), [(3, 1, 7)]),
        (log_of(f"{BECAME_TEXT} term=3", LOST_TEXT, f"{LEADS_TEXT} term=4"), [(4, 3, 100)]),
        (log_of(LEADS_TEXT), [(None, 1, 100)]),
        (
            log_of(f"{LEADS_TEXT} term=3", f"{HELD_TEXT} term=3", "x", f"{RELEASED_TEXT} term=3", LOST_TEXT),
            [(3, 1, 2), (3, 4, 5)],
        ),
        (log_of(f"{LEADS_TEXT} term=3", f"{HELD_TEXT}: silent term=3", LOST_TEXT), [(3, 1, 2)]),
        (log_of("something else"), []),
    ],
    ids=["whole", "goes-on", "killed", "never-began", "no-term", "held", "held-and-lost", "none"],
)
def test_periods_in_which_a_node_led_are_parsed_from_its_log(
    log: NodeLog, expected: list[tuple[int | None, int, int]]
) -> None:
    """O423, B401: a period lasts from the promotion until leadership is lost, except while the lease has lapsed."""
    assert served(log) == expected


def test_leaderships_of_earlier_runs_end_with_their_run() -> None:
    log = NodeLog(
        lines(f"{LEADS_TEXT} term=1", "start", f"{LEADS_TEXT} term=2"), [Run(1, 0, 0, 2 * S), Run(2, 1, 2 * S)], []
    )
    assert served(log) == [(1, 1, 2), (2, 3, 100)]


def test_term_in_which_a_node_currently_leads_is_parsed_from_its_log() -> None:
    """O211: a ready standalone server counts as the leader of term 1. The result is 0 for a node that does not lead."""
    assert leads_in([f"{LEADS_TEXT} term=2", READY_TEXT]) == 2
    assert leads_in([READY_TEXT]) == 1
    assert leads_in([f"{LEADS_TEXT} term=2", READY_TEXT, LOST_TEXT]) == leads_in(["something else"]) == 0


def test_log_timestamp_takes_precedence_over_arrival_time() -> None:
    """O190: timestamps are in local time with microseconds. A line without one gets its arrival time."""
    offset_ns = time.time_ns() - time.monotonic_ns()
    written = datetime(2026, 11, 24, 13, 20, 10, 500140).astimezone()
    line = Line(5, "[12] 2026/11/24 13:20:10.500140 [INF] STREAM: x")
    assert moment_of(line, offset_ns) == round(written.timestamp() * 1e6) * 1000 - offset_ns
    assert moment_of(line, None) == 5
    assert moment_of(Line(5, "no stamp"), offset_ns) == 5


def test_checker_accepts_leaderships_that_do_not_overlap() -> None:
    """R7: one node may serve a term in several intervals."""
    found = [Leadership("a", 1, 0, 5 * S), Leadership("b", 2, 6 * S, 8 * S), Leadership("b", 2, 9 * S, 10 * S)]
    assert check(found, {}) == []


@pytest.mark.parametrize(
    "found",
    [
        [Leadership("a", 1, 0, 7 * S), Leadership("b", 2, 6 * S, 8 * S)],
        [Leadership("a", 1, 0, 5 * S), Leadership("b", 1, 6 * S, 8 * S)],
        [Leadership("a", None, 0, 5 * S)],
    ],
    ids=["overlap", "same-term", "unknown-term"],
)
def test_checker_detects_overlapping_leaders_two_leaders_of_one_term_and_an_unknown_term(
    found: list[Leadership],
) -> None:
    """R7."""
    assert [violation.invariant for violation in check(found, {})] == ["R7"]


def test_checker_detects_more_leader_changes_than_killed_servers() -> None:
    """R19: two periods in which one node leads in the same term do not count as a leader change."""
    found = [Leadership("a", 1, 0, 5), Leadership("b", 3, 6, 8), Leadership("b", 3, 9, 10)]
    assert check_changes(found, kills=1) == []
    assert [violation.invariant for violation in check_changes(found, kills=0)] == ["R19"]


@pytest.mark.parametrize(
    ("pause", "is_right"),
    [((5 * S, 9 * S), True), ((5 * S, None), True), ((5 * S, 7 * S), False), ((7 * S, 8 * S), False), ((1, 2), False)],
)
def test_checker_allows_two_leaders_only_while_the_old_one_is_paused(
    pause: tuple[int, int | None], is_right: bool
) -> None:
    """F3: a stopped process still believes that it leads, until a moment after it resumes."""
    found = [Leadership("a", 1, 0, 10 * S), Leadership("b", 2, 6 * S, 12 * S)]
    assert (check(found, {"a": [pause]}) == []) is is_right


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ([BECAME_TEXT], None),
        ([BECAME_TEXT, LEADS_TEXT], 2 * S),
        ([BECAME_TEXT, LEADS_TEXT, HELD_TEXT], None),
        ([BECAME_TEXT, HELD_TEXT, LEADS_TEXT], None),
        ([BECAME_TEXT, LEADS_TEXT, HELD_TEXT, RELEASED_TEXT], 4 * S),
        ([BECAME_TEXT, LEADS_TEXT, LOST_TEXT], None),
        ([BECAME_TEXT, LEADS_TEXT, HELD_TEXT, LOST_TEXT, BECAME_TEXT, LEADS_TEXT], 6 * S),
    ],
)
def test_leader_serves_only_while_a_quorum_confirms_it(texts: list[str], expected: int | None) -> None:
    assert serving_since_ns(lines(*texts)) == expected
