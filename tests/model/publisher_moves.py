"""A model of moving a channel's publishers to JetStream, which must never lose a message silently.

A run is a random order of events on one channel and one stream, which both keep their last LIMIT messages. At its end,
each acknowledged message must have reached both sides once, or be counted as lost. Unless a publisher writes to the
stream during the exchange, a loss is allowed only if both sides were full of messages that the other lacked.

The leader is a generator. A leader change discards it at a `yield`, and keeps only the replicated state. The model
shares only `append_room` with the server. It omits displaced messages, byte limits, restores, durables and `--back`.
"""

import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from server.extensions.jetstream.directions.crossing_room import append_room

LIMIT = 6
CHUNK = 4
STEPS = 40


class ExchangeStep(NamedTuple):
    """The most messages to copy to the channel, or to append to the stream. Exactly one of them is not 0."""

    copy: int = 0
    append: int = 0


class Flaw(Enum):
    """A plausible rule that loses or repeats messages."""

    APPEND_FIRST = "the whole backlog is appended before the source reads"
    COPY_FIRST = "the source catches up before anything is appended"
    NO_SEARCH = "a new leader does not look for copies that are already appended"
    NO_MARK = "the source copies appended messages back"
    OPEN_GATE = "the server's own writes bypass the gate"


class Message(NamedTuple):
    id: int
    appended_from: int = 0


def first_of(side: list[Message]) -> int:
    return max(len(side) - LIMIT, 0) + 1


@dataclass
class World:
    """Both lists also keep the evicted messages, which only the final check reads."""

    flaw: Flaw | None
    channel: list[Message] = field(default_factory=list)
    stream: list[Message] = field(default_factory=list)
    phase: str = ""
    mirrored: int = 0
    passed: int = 0
    """The last stream sequence that the source has read."""
    next: int = 0
    owed_to: int = 0
    """The channel sequences from `next` to this one are still to be appended."""
    stream_last: int = 0
    lost: int = 0
    count: int = 0
    may_lose: bool = False
    """Whether the limits have made a loss unavoidable."""

    def publish(self, side: list[Message]) -> None:
        self.count += 1
        side.append(Message(self.count))

    def mirror(self) -> bool:
        """Write one message, and return whether the mirror was neither drained nor blocked."""
        if not len(self.stream) == self.mirrored < len(self.channel):
            return False
        is_removed = self.mirrored + 1 < first_of(self.channel)
        self.lost += is_removed
        self.may_lose |= is_removed
        self.stream.append(Message(0) if is_removed else self.channel[self.mirrored])
        self.mirrored += 1
        return True

    def lead(self) -> Iterator[None]:
        while self.phase != "source":
            if not self.mirror() and self.phase == "closed":
                self.phase = "source"
                self.passed = self.stream_last = self.mirrored
                self.next = self.mirrored + 1
                self.owed_to = len(self.channel)
                spans = self.spans()
                self.may_lose |= max(spans) > LIMIT or min(spans) == LIMIT
            yield

        if self.flaw is not Flaw.NO_SEARCH:
            unknown = self.stream[max(self.stream_last, first_of(self.stream) - 1) :]
            self.next = max([self.next, *(message.appended_from + 1 for message in unknown)])
        step = ExchangeStep()
        while True:
            step = self.choose(has_copied=step.copy > 0)
            if step.append:
                yield from self.append(min(step.append, CHUNK))
            else:
                self.copy(min(step.copy, CHUNK))
            yield

    def spans(self) -> tuple[int, int]:
        channel_span = len(self.channel) + 1 - self.next if self.next <= self.owed_to else 0
        return channel_span, len(self.stream) - self.passed

    def choose(self, *, has_copied: bool) -> ExchangeStep:
        channel_span, stream_span = self.spans()
        if self.flaw is Flaw.APPEND_FIRST and channel_span:
            return ExchangeStep(append=CHUNK)
        if self.flaw is Flaw.COPY_FIRST and stream_span:
            return ExchangeStep(copy=CHUNK)
        if not channel_span:
            return ExchangeStep(copy=CHUNK)

        # An append has priority after a copy, so that a busy stream cannot starve it.
        may_copy = stream_span > 0 and channel_span < LIMIT
        if (room := append_room(LIMIT, stream_span)) and (has_copied or not may_copy):
            return ExchangeStep(append=room)
        # If both sides are full of what the other lacks, one copy evicts a message and makes room in the stream.
        return ExchangeStep(copy=LIMIT - channel_span if may_copy else 1)

    def append(self, count: int) -> Iterator[None]:
        first = min(max(self.next, first_of(self.channel)), self.owed_to + 1)
        self.lost += first - self.next
        self.next = first
        end = min(first + count, self.owed_to + 1)
        for seq in range(first, end):
            self.stream.append(Message(self.channel[seq - 1].id, seq))
            yield
        self.next = end
        self.stream_last = len(self.stream)

    def copy(self, count: int) -> None:
        """Commit messages and the position in one log entry."""
        start = max(self.passed, first_of(self.stream) - 1)
        self.lost += start - self.passed
        batch = self.stream[start : start + count]
        self.channel += [one for one in batch if not one.appended_from or self.flaw is Flaw.NO_MARK]
        self.passed = start + len(batch)


def run(seed: int, flaw: Flaw | None = None) -> str:
    """Return the first violation in one run, or ""."""
    rng = random.Random(seed)
    world = World(flaw)
    leader = world.lead()
    is_busy = False
    events = ["old", "early", "close", "crash", "lead"]
    weights = [6, rng.choice((0, 1, 3)), 1, 2, 6]
    stops_early_publisher = rng.random() < 0.5
    for event in rng.choices(events, weights, k=STEPS):
        if event == "old" and (not world.phase or flaw is Flaw.OPEN_GATE):
            world.publish(world.channel)
        elif event == "early" and not (world.phase and stops_early_publisher):
            world.publish(world.stream)
            is_busy |= world.phase == "source"
        elif event == "close":
            world.phase = world.phase or "closed"
        elif event == "crash":
            leader = world.lead()
        elif event == "lead":
            next(leader)
    world.phase = world.phase or "closed"
    for _ in range(5 * STEPS):
        next(leader)

    if any(world.spans()):
        return "the exchange does not finish"
    sides = [Counter(message.id for message in side) for side in (world.channel, world.stream)]
    ids = range(1, world.count + 1)
    missing = sum(not side[one] for side in sides for one in ids)
    if missing > world.lost:
        return "a loss is not counted"
    if world.lost and not (world.may_lose or is_busy):
        return "an avoidable loss"
    if not (world.lost or is_busy) and any(side[one] > 1 for side in sides for one in ids):
        return "a duplicate"
    return ""
