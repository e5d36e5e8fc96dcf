"""Checks what the applications and the operator observed during moves. Pure, and independent of the server's code.

The rules are those of docs/operate/jetstream/applications.md. A *side* is STAN or JetStream.

- `lost`: Every acknowledged publish is in the channel and in the stream. Each durable or its consumer processes it.
  A work queue removes messages, so only its stream must have them all.
- `stored`: Neither side stores a message twice, or one that was refused or never sent.
- `order`: Both sides store the acknowledged messages in the order of their publishes, and the durable with a window of
  one message first processes them in that order. The exception is a *crossing*: if the JetStream publisher starts too
  early, the messages since the previous move of the publishers may have any order among themselves.
- `repeat`: A side does not deliver a message that it has an ack for, or that the move to it has passed. A consumer
  inherits the durable's acks unless it is adopted, and a durable inherits none. A kill may lose the acks around it, and
  a kill of JetStream just after a move those that the consumer has inherited. An ack that is later than the ack wait
  may be too late to prevent a redelivery to the same worker.
- `status`: A command's exit status 0 is true. After `move-publishers`, the stream has all the channel's messages, and
  the channel refuses publishes. After its `--back`, the channel accepts them. After `move-durable` the durable is
  marked, and after its `--back` it is not. Both resume at a message before which everything has been processed.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from tests.support.checkers.history import SHOWN_EXAMPLES, SLACK_NS, Violation

CHANNEL: Final = "orders"
"""The name of the channel, of its stream, and of the stream's subject."""

STAN: Final = "stan"
JETSTREAM: Final = "jetstream"

PUBLISHERS: Final = "publishers"
ORDERED: Final = "billing"
"""The durable whose window is one message."""
QUEUE: Final = "shipping"
"""The durable queue group, whose worker acknowledges out of order."""
DURABLES: Final = (ORDERED, QUEUE)


@dataclass(frozen=True, slots=True)
class Publish:
    """A publish. Numbers increase, and are never reused. All times are nanoseconds of one monotonic clock."""

    side: str
    number: int
    sent_ns: int
    answered_ns: int
    outcome: str
    """`acked`, `refused` because the publishers have moved, or `unknown`."""


@dataclass(frozen=True, slots=True)
class Processing:
    """A worker has processed a message, and sent its ack."""

    durable: str
    side: str
    number: int
    sequence: int
    time_ns: int
    is_redelivered: bool = False
    has_ack_failed: bool = False


@dataclass(frozen=True, slots=True)
class DurableMove:
    """A successful `move-durable`, or its `--back` together with any reset. The worker was stopped meanwhile."""

    durable: str
    side: str
    """The side that the durable has moved to."""
    time_ns: int
    resumes_at: int
    """The sequence on that side that the command has printed."""
    is_marked: bool
    """Whether the server then listed the durable as moved."""
    is_adopted: bool = False
    is_reset: bool = False


@dataclass(frozen=True, slots=True)
class PublishersMove:
    """A successful `move-publishers` or its `--back`, from the first attempt to the last."""

    side: str
    started_ns: int
    ended_ns: int
    stream_last: int
    """The stream's last sequence just after the command."""
    is_crossing: bool = False


@dataclass(frozen=True, slots=True)
class Outage:
    """The time from the kill of a server until it runs again, and the cluster has a leader."""

    started_ns: int
    ended_ns: int
    hits_jetstream: bool

    def is_near(self, time_ns: int) -> bool:
        return self.started_ns - SLACK_NS <= time_ns <= self.ended_ns + SLACK_NS


@dataclass(slots=True)
class History:
    """The observations of a round, whose workers have caught up at the end. Each list of moves is in order."""

    is_work_queue: bool = False
    publishes: list[Publish] = field(default_factory=list)
    processings: list[Processing] = field(default_factory=list)
    durable_moves: list[DurableMove] = field(default_factory=list)
    publisher_moves: list[PublishersMove] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    stored: dict[str, Mapping[int, int]] = field(default_factory=dict)
    """For each side, the number of the message at each sequence, in order, as it was read at the end.

    For a work queue, it also has the removed messages that the channel has delivered.
    """

    def acked(self) -> set[int]:
        return {publish.number for publish in self.publishes if publish.outcome == "acked"}

    def processed(self, durable: str) -> set[int]:
        return {one.number for one in self.processings if one.durable == durable}


def check(history: History) -> list[Violation]:
    """Return the violations of the rules above."""
    findings = [*_check_stores(history), *_check_publisher_moves(history)]
    for durable in DURABLES:
        findings += _check_durable(history, durable)
    return [
        Violation(rule, CHANNEL, f"{text}: {len(numbers)}, beginning with {sorted(numbers)[:SHOWN_EXAMPLES]}")
        for rule, text, numbers in findings
        if numbers
    ]


_Finding = tuple[str, str, Collection[int]]
"""A rule, a description, and the messages to which that applies, if any."""


def _check_stores(history: History) -> Iterator[_Finding]:
    possible = {publish.number for publish in history.publishes if publish.outcome != "refused"}
    for side in (STAN, JETSTREAM):
        numbers = list(history.stored[side].values())
        if side == JETSTREAM or not history.is_work_queue:
            yield "lost", f"acknowledged messages that {side} lacks", history.acked() - set(numbers)
        yield "stored", f"refused or unknown messages in {side}", set(numbers) - possible
        yield "stored", f"duplicates in {side}", [number for number, count in Counter(numbers).items() if count > 1]
        yield "order", f"messages that {side} stores too late", _overtaken(history, numbers)


def _overtaken(history: History, numbers: list[int]) -> list[int]:
    """Return the acknowledged messages whose first appearance in `numbers` follows that of a later one."""
    ranks = _ranks(history)
    late = []
    highest = (0, 0)
    for number in dict.fromkeys(numbers):
        if number in ranks:
            if ranks[number] < highest:
                late.append(number)
            highest = max(highest, ranks[number])
    return late


def _ranks(history: History) -> dict[int, tuple[int, int]]:
    """Return the place of each acknowledged message in the required order. Those of a crossing share one place."""
    moves = history.publisher_moves
    ranks = {}
    for publish in history.publishes:
        if publish.outcome == "acked":
            earlier_moves = sum(move.ended_ns < publish.sent_ns for move in moves)
            is_crossing = earlier_moves < len(moves) and moves[earlier_moves].is_crossing
            ranks[publish.number] = (earlier_moves, 0 if is_crossing else publish.number)
    return ranks


def _check_publisher_moves(history: History) -> Iterator[_Finding]:
    publishes = [publish for publish in history.publishes if publish.side == STAN]
    moves = history.publisher_moves
    for index, move in enumerate(moves):
        next_ns = moves[index + 1].started_ns if index + 1 < len(moves) else math.inf
        following = [one for one in publishes if move.ended_ns < one.sent_ns and one.answered_ns < next_ns]
        if move.side == STAN:
            refused = [one.number for one in following if one.outcome == "refused"]
            yield "status", "publishes that were refused after `move-publishers --back`", refused
        else:
            accepted = [one.number for one in following if one.outcome == "acked"]
            yield "status", "publishes that the channel accepted after `move-publishers`", accepted
            earlier = {one.number for one in publishes if one.outcome == "acked" and one.sent_ns < move.ended_ns}
            lacking = earlier - _stored_before(history, JETSTREAM, move.stream_last + 1)
            yield "status", "messages that the stream lacked after `move-publishers`", lacking


def _check_durable(history: History, durable: str) -> Iterator[_Finding]:
    acked = history.acked()
    processings = [one for one in history.processings if one.durable == durable]
    moves = [move for move in history.durable_moves if move.durable == durable]
    yield "lost", f"acknowledged messages that {durable} has not processed", acked - history.processed(durable)
    yield "repeat", f"messages that {durable} has repeated", _repeated(history, [*processings, *moves])
    if durable == ORDERED:
        late = _overtaken(history, [one.number for one in processings])
        yield "order", f"messages that {durable} has processed too late", late

    for move in moves:
        text = f"the move of {durable} to {move.side}"
        processed = {one.number for one in processings if one.time_ns < move.time_ns}
        passed = _stored_before(history, move.side, move.resumes_at)
        yield "status", f"unprocessed messages that {text} has passed", (passed & acked) - processed
        if move.is_marked != (move.side == JETSTREAM):
            yield "status", f"positions at which {text} left the wrong mark", [move.resumes_at]


def _repeated(history: History, events: list[Processing | DurableMove]) -> list[int]:
    """Return the repeats that nothing excuses, given the events of one durable."""
    done: dict[str, set[int]] = {STAN: set(), JETSTREAM: set()}
    since_move: set[int] = set()
    repeated = []
    for event in sorted(events, key=lambda event: event.time_ns):
        outages = [outage for outage in history.outages if outage.is_near(event.time_ns)]
        if isinstance(event, DurableMove):
            done[event.side] = _done_after(history, event, done, outages)
            since_move.clear()
            continue

        may_be_late_ack = event.is_redelivered and event.number in since_move
        if event.number in done[event.side] and not may_be_late_ack:
            repeated.append(event.number)
        since_move.add(event.number)
        if not outages and not event.has_ack_failed:
            done[event.side].add(event.number)
    return repeated


def _done_after(history: History, move: DurableMove, done: Mapping[str, set[int]], outages: list[Outage]) -> set[int]:
    """Return the messages that the move's side must not deliver any more. `outages` are those around the move."""
    passed = _stored_before(history, move.side, move.resumes_at)
    if move.side == STAN:
        return passed if move.is_reset else passed | done[STAN]
    if any(outage.hits_jetstream for outage in outages):
        return set()
    return passed | done[JETSTREAM if move.is_adopted else STAN]


def _stored_before(history: History, side: str, sequence: int) -> set[int]:
    return {number for stored_at, number in history.stored[side].items() if stored_at < sequence}
