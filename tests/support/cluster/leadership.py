"""Derives the current and past leaders from log lines, and checks that no two nodes led at once (R7). Pure.

A node serves from `finished leader promotion actions` until `server lost leadership` or until its process exits (O423),
except while it reports that no quorum confirms it (B401). A standalone server leads from its ready line onwards. There
must be a gap between the serving periods of two nodes, because a lease expires before another node can be elected.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from tests.support.checkers.history import Violation
from tests.support.servers.log_reader import Line
from tests.support.servers.processes import Run

BECAME_TEXT: Final = "server became leader, performing leader promotion actions"
LEADS_TEXT: Final = "finished leader promotion actions"
LOST_TEXT: Final = "server lost leadership, performing leader stepdown actions"
HELD_TEXT: Final = "no majority confirms this leader"
RELEASED_TEXT: Final = "a majority confirms this leader again"
READY_TEXT: Final = "Streaming Server is ready"

RESUME_GRACE_NS: Final = 1_000_000_000
"""After SIGCONT, a stale leader detects at once that its lease has expired, but needs this long to log it."""

LATE_LINE_NS: Final = 250_000_000
"""Overlaps up to this long are attributed to late logging. The lease fences a leader's output, not the line."""

CLUSTER: Final = "cluster"
"""The placeholder channel name in violations that concern no channel."""

_TERM: Final = re.compile(r"\bterm=(\d+)")
_STAMP: Final = re.compile(r"^\[\d+\] (\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{6}) ")


@dataclass(frozen=True, slots=True)
class Leadership:
    """A period in which one node served, in monotonic nanoseconds. `term` is None if the log does not show it."""

    node: str
    term: int | None
    start_ns: int
    end_ns: int


@dataclass(frozen=True, slots=True)
class NodeLog:
    """The record of one node's streaming server: its log lines, runs and pauses."""

    lines: Sequence[Line]
    runs: Sequence[Run]
    pauses: Sequence[tuple[int, int | None]]


def leads_in(lines: Sequence[str]) -> int:
    """Return the term in which the process that logged these lines leads, or 0. A standalone server has term 1."""
    for line in reversed(lines):
        if LOST_TEXT in line:
            return 0
        if LEADS_TEXT in line:
            return _term(line) or 1
    return int(any(READY_TEXT in line for line in lines))


def serving_since_ns(lines: Sequence[Line]) -> int | None:
    """Return when the process that logged these lines last reported that it leads with a quorum.

    Return None if it does not lead, or has since reported that no quorum confirms it.
    """
    if not leads_in([line.text for line in lines]):
        return None

    since_ns, is_held = None, False
    for line in lines:
        if HELD_TEXT in line.text:
            is_held = True
        elif BECAME_TEXT in line.text or RELEASED_TEXT in line.text:
            is_held = False
        if any(text in line.text for text in (LEADS_TEXT, RELEASED_TEXT, READY_TEXT)):
            since_ns = line.at_ns
    return None if is_held else since_ns


def leaderships(node: str, log: NodeLog, *, now_ns: int, wall_offset_ns: int | None) -> list[Leadership]:
    """Return the periods in which one node served, in order.

    Args:
        node: The node's name.
        log: Its log lines, runs and pauses.
        now_ns: The end of a period that is still open.
        wall_offset_ns: The wall clock minus the monotonic clock, or None if the lines' timestamps are unusable.

    """
    found = []
    ends = [run.first_line for run in log.runs[1:]] + [len(log.lines)]
    for run, end in zip(log.runs, ends, strict=True):
        start_ns: int | None = None
        term: int | None = None
        for line in log.lines[run.first_line : end]:
            moment_ns = moment_of(line, wall_offset_ns)
            if any(text in line.text for text in (BECAME_TEXT, LEADS_TEXT, RELEASED_TEXT)):
                term = _term(line.text) or term
            if LEADS_TEXT in line.text or (RELEASED_TEXT in line.text and term is not None):
                start_ns = moment_ns
            elif start_ns is not None and (HELD_TEXT in line.text or LOST_TEXT in line.text):
                found.append(Leadership(node, term, start_ns, moment_ns))
                start_ns = None
        if start_ns is not None:
            found.append(Leadership(node, term, start_ns, run.ended_ns or now_ns))
    return found


def moment_of(line: Line, wall_offset_ns: int | None) -> int:
    """Return when a line was written, from its timestamp (O190) if it has one, or else from its arrival time."""
    stamp = _STAMP.match(line.text)
    if wall_offset_ns is None or stamp is None:
        return line.at_ns
    moment = datetime.strptime(stamp.group(1), "%Y/%m/%d %H:%M:%S.%f").astimezone()
    return round(moment.timestamp() * 1_000_000) * 1000 - wall_offset_ns


def check(found: Sequence[Leadership], pauses: Mapping[str, Sequence[tuple[int, int | None]]]) -> list[Violation]:
    """Return the violations of R7: two leaders in one term, or a leader that acts after a later term's has begun.

    A paused process cannot act, so its pauses, and a short time after each, are excluded.
    """
    violations = []
    unknown = [one for one in found if one.term is None]
    if unknown:
        text = f"{len(unknown)} leaderships cannot be checked, their lines carry no term=: {unknown[0]}"
        violations.append(Violation("R7", CLUSTER, text))
    known = sorted((one for one in found if one.term is not None), key=lambda one: (one.term or 0, one.start_ns))
    for index, older in enumerate(known):
        for newer in known[index + 1 :]:
            if older.term == newer.term:
                if older.node != newer.node:
                    violations.append(Violation("R7", CLUSTER, f"two leaders in one term: {older}, {newer}"))
                continue
            overlap = (newer.start_ns, older.end_ns - LATE_LINE_NS)
            if older.node != newer.node and _is_active(overlap, pauses.get(older.node, ())):
                text = f"{older} and {newer} overlap by {(older.end_ns - newer.start_ns) / 1e6:.0f} ms"
                violations.append(Violation("R7", CLUSTER, text))
    return violations


def check_changes(found: Sequence[Leadership], kills: int) -> list[Violation]:
    """Return a violation of R19 if the leader changed more often than it was killed."""
    changes = len({one.term for one in found}) - 1
    text = f"the leader changed {changes} times, and was killed {kills} times"
    return [Violation("R19", CLUSTER, text)] if changes > kills else []


def _is_active(span: tuple[int, int], pauses: Sequence[tuple[int, int | None]]) -> bool:
    """Whether a process could act anywhere in this span, given its pauses."""
    start_ns, end_ns = span
    for paused_ns, resumed_ns in sorted(pauses, key=lambda pause: pause[0]):
        if start_ns >= end_ns or paused_ns > start_ns:
            break
        if resumed_ns is None:
            return False
        start_ns = max(start_ns, resumed_ns + RESUME_GRACE_NS)
    return start_ns < end_ns


def _term(text: str) -> int | None:
    found = _TERM.search(text)
    return int(found.group(1)) if found else None
