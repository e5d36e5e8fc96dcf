"""Decides how fast a consumer works, and whether it acknowledges too late, from samples of counters (O985, O986). Pure.

A client handles deliveries in order. If it needs more than the ack wait for MaxInflight messages, they are redelivered
while they wait in its buffer, and each copy delays the messages after it. The client then spends more and more time on
*repeats*, which are acks of messages that are no longer pending. Its progress pauses although its handler is healthy.
"""

from dataclasses import dataclass, field
from math import ceil
from typing import Final, NamedTuple

from server.config.units import SECOND_NS

from .findings import LateAcks
from .stuck import is_late

SPAN_MIN_NS: Final = 3 * SECOND_NS
SPAN_NS: Final = 30 * SECOND_NS
SPAN_MAX_NS: Final = 600 * SECOND_NS
"""Rates cover SPAN_NS. With fewer than ACKS_MIN acks in that time, they cover two ack waits, up to this limit."""

ACKS_MIN: Final = 20
SPACING_NS: Final = 10 * SECOND_NS

BEHIND_S: Final = 5
"""A backlog of fewer seconds of the channel's traffic is only jitter, even if it has grown."""

INTERVAL_MIN_NS: Final = 3 * SECOND_NS // 2
"""Requests for the status cause additional surveys, which must not count as additional evidence."""

INTERVALS_MAX: Final = 15
VERDICTS_MAX: Final = 5
LATE_VERDICTS_MIN: Final = 3

PAUSES_MIN: Final = 2
"""This many consecutive intervals with only repeats show that the handler spends time on them."""

SHARE_EXACT: Final = 0.9
"""A `job_share` above this differs from 1 only by the error of measurement."""

HEADROOM: Final = 2
"""The suggested settings still fit if the handler becomes this many times slower."""


class Activity(NamedTuple):
    """What a consumer is doing. The field names are JSON keys, and None means unknown or not applicable."""

    state: str | None = None
    acks_per_s: float | None = None
    """The acks of pending messages, without repeats."""
    repeats_per_s: float | None = None
    drain_s: int | None = None
    is_falling_behind: bool | None = None
    unresponsive_client: str | None = None


def classify(rates: Activity, problem: str | None, *, is_online: bool, has_backlog: bool) -> Activity:
    """Add the state to `rates`. `problem` is `stuck`, `late_acks`, "" for neither, or None if that is unknown."""
    if not is_online:
        return Activity("offline")
    if problem:  # its progress so far predicts nothing
        return rates._replace(state=problem, drain_s=None)
    if not has_backlog:
        return rates._replace(state="idle", drain_s=None, is_falling_behind=None)
    return rates._replace(state=None if problem is None else "busy")


class ConsumerSample(NamedTuple):
    """A consumer's totals at one time. Only the differences between samples have a meaning."""

    at_ns: int
    acks: int
    settled: int
    """The messages that were sent, and are no longer pending."""
    published: int

    def progress_since(self, before: ConsumerSample) -> int:
        """Count the acks of pending messages. A repeat settles nothing, and a skip or a dead letter is not an ack."""
        return max(min(self.acks - before.acks, self.settled - before.settled), 0)


_WIDTH: Final = len(ConsumerSample._fields)


class Samples:
    """A consumer's recent samples, oldest first.

    They are stored as consecutive numbers. If each survey replaced an object per consumer, the number of objects would
    not grow, so no garbage collection would start meanwhile, and the next one would visit them all in one pause.
    """

    __slots__ = ("_numbers",)

    def __init__(self, first: ConsumerSample) -> None:
        self._numbers = list(first)

    def first(self) -> ConsumerSample:
        return ConsumerSample(*self._numbers[:_WIDTH])

    def last(self) -> ConsumerSample:
        return ConsumerSample(*self._numbers[-_WIDTH:])

    def last_numbers(self) -> list[int]:
        """Return the fields of the last sample, without the cost of creating it."""
        return self._numbers[-_WIDTH:]

    def add(self, new: ConsumerSample, ack_wait_ns: int) -> None:
        """Append `new`, and drop the samples that the rates no longer need."""
        numbers = self._numbers
        if len(numbers) > _WIDTH and numbers[-_WIDTH] - numbers[-2 * _WIDTH] < SPACING_NS:
            del numbers[-_WIDTH:]
        while len(numbers) > _WIDTH:
            first_acks, second_ns = numbers[1], numbers[_WIDTH]
            span_ns = new.at_ns - second_ns
            is_sparse = new.acks - first_acks < ACKS_MIN
            if span_ns < SPAN_NS or (is_sparse and span_ns < 2 * ack_wait_ns and span_ns < SPAN_MAX_NS):
                break
            del numbers[:_WIDTH]
        numbers += new


def rates_between(first: ConsumerSample, last: ConsumerSample, backlog: int) -> Activity:
    """Return the rates, and what they mean for `backlog` unsent or pending messages."""
    if last.at_ns - first.at_ns < SPAN_MIN_NS:
        return Activity()
    seconds = (last.at_ns - first.at_ns) / SECOND_NS
    progress, published = last.progress_since(first), last.published - first.published
    is_jitter = backlog < BEHIND_S * published / seconds
    return Activity(
        acks_per_s=round(progress / seconds, 3),
        repeats_per_s=round((last.acks - first.acks - progress) / seconds, 3),
        drain_s=ceil(backlog * seconds / (progress - published)) if progress > published and not is_jitter else None,
        is_falling_behind=min(published - progress, backlog) > 1 and not is_jitter,
    )


@dataclass(slots=True)
class Handler:
    """Measures the speed of one subscriber, including its repeats, over intervals from one ack to a later one."""

    max_in_flight: int
    ack_wait_ns: int
    acks: int
    _acked_ns: int | None = None
    _intervals: list[tuple[int, float]] = field(default_factory=list)
    """The number of acks and the seconds of each recent interval."""

    def observe(self, acks: int, acked_ns: int) -> bool:
        """Record the total of acks and the time of the last one. Return whether there were new ones."""
        if acks == self.acks:
            return False
        if self._acked_ns is not None and acked_ns > self._acked_ns:
            self._intervals.append((acks - self.acks, (acked_ns - self._acked_ns) / SECOND_NS))
            del self._intervals[:-INTERVALS_MAX]
        self.acks = acks
        self._acked_ns = acked_ns
        return True

    def rate(self, now_ns: int) -> float:
        """Return the acks per second, or 0 if that is unknown or the acks have stopped."""
        if self._acked_ns is None or not self._intervals:
            return 0
        counts, seconds = zip(*self._intervals, strict=True)
        rate = sum(counts) / sum(seconds)
        return 0 if is_late(self._acked_ns, max(self.ack_wait_ns, int(HEADROOM * SECOND_NS / rate)), now_ns) else rate

    def advice(self, rate: float, pending: int, *, excludes_repeats: bool) -> LateAcks | None:
        """Return settings for `rate` jobs per second, or None if the current ones fit.

        The first subscriber to resume receives all of the consumer's `pending` messages, whatever its MaxInflight.
        Unless the ack wait covers them, their copies fill its buffer again.
        """
        ack_wait_s = self.ack_wait_ns // SECOND_NS
        fitting = int(round(rate * ack_wait_s / HEADROOM, 2))
        if self.max_in_flight <= fitting:
            return None
        return LateAcks(
            handled_per_s=float(f"{rate:.2g}"),
            max_in_flight=self.max_in_flight,
            ack_wait_s=ack_wait_s,
            suggested_max_in_flight=max(min(fitting, self.max_in_flight // 2), 1),
            suggested_ack_wait_s=max(ack_wait_s, ceil(HEADROOM * max(pending, 1) / rate)),
            excludes_repeats=excludes_repeats,
        )


@dataclass(slots=True)
class RedeliveryInTransit:
    """A redelivery of the oldest pending message, on its way through the buffer of the subscriber that received it.

    If the first ack was lost, as in a failover, the subscriber seems to fail on the message until it reaches the copy.
    """

    seq: int
    subscription_id: int
    seen_ns: int
    acks: int
    """The subscriber's total at `seen_ns`."""
    next_seq: int
    """The messages from this sequence on were sent after the copy."""
    _is_passed: bool = False
    _acked_ns: int | None = None
    _job_ns: int = 0

    def observe(self, acks: int, last_acked: int, acked_ns: int) -> None:
        if acks > self.acks:
            self._is_passed |= last_acked >= self.next_seq
            self._acked_ns = acked_ns
            self._job_ns = (acked_ns - self.seen_ns) // (acks - self.acks)

    def buffered_ns(self, now_ns: int) -> int:
        """Return for how long the subscriber has worked on earlier deliveries, or 0 if it no longer does."""
        if self._is_passed or self._acked_ns is None or is_late(self._acked_ns, HEADROOM * self._job_ns, now_ns):
            return 0
        return self._acked_ns - self.seen_ns


@dataclass(slots=True)
class Lateness:
    """Judges the intervals in which a consumer with redeliveries has acknowledged something."""

    sample: ConsumerSample
    oldest: int
    """The oldest pending sequence at the time of `sample`."""
    _verdicts: tuple[bool, ...] = ()
    _peak_per_s: float = 0.0
    """The highest rate of progress in any interval."""
    _productive: int = 0
    """The number of consecutive intervals with progress."""

    def observe(self, sample: ConsumerSample, *, oldest: int, pending: int, position: int, is_overdue: bool) -> None:
        """`position` is the lowest of the subscribers' latest acks. `is_overdue` refers to the message `oldest`.

        A consumer that fails on a message acknowledges later ones. One that is only late has yet to reach it.
        """
        if sample.at_ns <= self.sample.at_ns:  # it is the first sample, or an overlapping survey was faster
            return
        reordering = min(oldest - self.oldest, pending // 4)  # concurrent handlers finish slightly out of order
        progress = sample.progress_since(self.sample)
        self._peak_per_s = max(self._peak_per_s, progress * SECOND_NS / (sample.at_ns - self.sample.at_ns))
        self._productive = self._productive + 1 if progress else 0
        is_repeating = 3 * progress < sample.acks - self.sample.acks
        verdict = is_overdue and (position < oldest + reordering or is_repeating)
        self.sample = sample
        self.oldest = oldest
        self._verdicts = (*self._verdicts, verdict)[-VERDICTS_MAX:]

    def job_share(self, acks_per_s: float) -> float:
        """Estimate the share of all acks that took a whole job's time.

        A handler that recognises repeats acknowledges them at once, and so seems faster than it is. Its progress never
        pauses, and never reaches the rate of its acks.
        """
        return min(self._peak_per_s / acks_per_s, 1) if self._productive >= VERDICTS_MAX else 1

    @property
    def is_steady(self) -> bool:
        return sum(self._verdicts) >= LATE_VERDICTS_MIN
