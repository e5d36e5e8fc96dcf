"""Reads the leader's counters of acks for the rules in `activity.py` (O985, O986)."""

from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.redelivery.promises import PromiseReason
from server.broker.ingest.ack_windows import GroupWindow
from server.config.units import SECOND_NS
from server.monitoring import consumers
from server.monitoring.source import MonitoringSource

from .activity import (
    INTERVAL_MIN_NS,
    PAUSES_MIN,
    SHARE_EXACT,
    SPAN_NS,
    Activity,
    ConsumerSample,
    Handler,
    Lateness,
    RedeliveryInTransit,
    Samples,
    rates_between,
)
from .findings import LateAcks

KEY_US: Final = 0.3
SAMPLE_US: Final = 4.0
HANDLER_US: Final = 8.0
RELEASE_US: Final = 5.0

BATCH_KEYS: Final = 25


@dataclass(slots=True)
class Episode:
    """What is known about a consumer while it has redeliveries."""

    lateness: Lateness
    redelivered_ns: int
    """The time at which a pending message was last seen to have been redelivered."""
    handlers: dict[int, Handler] = field(default_factory=dict)
    """The online subscribers, by subscription ID."""
    position: int | None = None
    """The lowest of the subscribers' latest acks, or None if there was no ack between the last two samples."""
    copy: RedeliveryInTransit | None = None


@dataclass(slots=True)
class DispatcherMeter:
    """The recent samples of one dispatcher. A durable that resumes has a new dispatcher, and starts again."""

    dispatcher: Dispatcher
    samples: Samples
    backlog: int = 0
    episode: Episode | None = None
    pauses: int = 0
    """The number of consecutive intervals in which all acks were repeats. It stays at PAUSES_MIN once it gets there."""

    def update_episode(self, sample: ConsumerSample, pending: int, ack_wait_ns: int) -> None:
        """Keep an episode while there are redeliveries, and then for two ack waits or until nothing is pending."""
        window = self.dispatcher.window
        if window.counts:
            self.episode = self.episode or Episode(Lateness(sample, window.oldest), sample.at_ns)
            self.episode.redelivered_ns = sample.at_ns
        elif self.episode and (not pending or sample.at_ns - self.episode.redelivered_ns > 2 * ack_wait_ns):
            self.episode = None

    def advice(self, episode: Episode, rates: list[tuple[float, int]], pending: int) -> LateAcks | None:
        """Return settings for the slowest subscriber if the consumer is steadily late. `rates` are from `_observe`."""
        if not rates or not episode.lateness.is_steady:
            return None
        slowest, number = min(rates)
        spends_time_on_repeats = self.pauses >= PAUSES_MIN
        share = 1 if spends_time_on_repeats else episode.lateness.job_share(sum(rate for rate, _ in rates))
        return episode.handlers[number].advice(slowest * share, pending, excludes_repeats=share < SHARE_EXACT)


class Meters:
    """Keeps the consumers' meters. Its generators yield the CPU time of each step, in microseconds."""

    def __init__(self, source: MonitoringSource, monotonic_ns: Callable[[], int]) -> None:
        self._source = source
        self._monotonic_ns = monotonic_ns
        self.by_id: dict[int, DispatcherMeter] = {}
        """The meter of each online consumer that has a backlog or recent traffic."""
        self.late: dict[int, LateAcks] = {}
        """The advice for each consumer that acknowledges too late. In a queue group, it fits the slowest member."""

    def rates(self, key: int) -> Activity:
        meter = self.by_id.get(key)
        return (
            Activity() if meter is None else rates_between(meter.samples.first(), meter.samples.last(), meter.backlog)
        )

    def is_working_below(self, key: int, seq: int) -> bool:
        """Return whether a subscriber has just acknowledged an older message, and so may not have reached `seq`."""
        episode = meter.episode if (meter := self.by_id.get(key)) else None
        return episode is not None and episode.position is not None and episode.position < seq

    def is_buffered(self, key: int, seq: int) -> bool:
        """Return whether a subscriber is still working towards the redelivery of `seq`."""
        meter = self.by_id.get(key)
        if meter is None or meter.episode is None or (copy := meter.episode.copy) is None:
            return False
        return copy.seq == seq and copy.buffered_ns(meter.samples.last().at_ns) > 0

    def forget_offline(self) -> Iterator[float]:
        for keys in key_batches(self.by_id):
            dispatchers, cost_us = self._source.dispatchers(), len(keys) * KEY_US
            for key in keys:
                if (meter := self.by_id.get(key)) and meter.dispatcher is not dispatchers.get(key):
                    self.forget(key)
                    cost_us += RELEASE_US
            yield cost_us

    def forget(self, key: int) -> None:
        self.by_id.pop(key, None)
        self.late.pop(key, None)

    def measure(self, key: int) -> Iterator[float]:
        """Sample one consumer, and judge whether it acknowledges too late if it has redeliveries."""
        dispatcher, now_ns = self._source.dispatchers().get(key), self._monotonic_ns()
        if dispatcher is None or not dispatcher.subscribers:
            return
        window, channel = dispatcher.window, dispatcher.channel
        pending = max(sum(window.held.values()), 0) if isinstance(window, GroupWindow) else window.pending_count()
        ack_wait_ns = next(iter(dispatcher.subscribers.values())).ack_wait_ns
        sample = ConsumerSample(
            now_ns, dispatcher.acks, window.next_seq - pending - dispatcher.log.lost, channel.last_seq
        )

        previous_ns = self._record(key, dispatcher, sample, pending, ack_wait_ns)
        if previous_ns is None:
            return
        meter = self.by_id[key]
        unsent = channel.last_seq + 1 - max(window.next_seq, channel.first_seq)
        meter.backlog = pending + unsent if unsent > 0 else pending
        if window.counts or meter.episode:  # most consumers have neither, and are spared the call
            meter.update_episode(sample, pending, ack_wait_ns)

        if meter.episode is not None:
            yield from self._judge(meter, meter.episode, sample, pending, previous_ns)
        else:
            self.late.pop(key, None)
            # Only a consumer with a backlog or recent acks keeps its meter (O985).
            first = None if meter.backlog else meter.samples.first()
            if first and first.acks == sample.acks and now_ns - first.at_ns >= SPAN_NS:
                self.forget(key)
        yield SAMPLE_US

    def _record(
        self, key: int, dispatcher: Dispatcher, sample: ConsumerSample, pending: int, ack_wait_ns: int
    ) -> int | None:
        """Add `sample` to the dispatcher's meter, which is created if needed.

        Returns the time of the previous sample, or of this one if it is the first, or None if it was discarded.
        """
        meter = self.by_id.get(key)
        if meter is None or meter.dispatcher is not dispatcher:
            if dispatcher.redelivery.in_first_pass and not dispatcher.redelivery.resent:
                return None  # it may still be counting the pending messages that it has inherited
            self.by_id[key] = DispatcherMeter(dispatcher, Samples(sample))
            return sample.at_ns

        previous_ns, acks, settled, _ = meter.samples.last_numbers()
        if sample.at_ns - previous_ns < INTERVAL_MIN_NS:
            return None
        meter.samples.add(sample, ack_wait_ns)
        if meter.pauses < PAUSES_MIN and sample.acks > acks:
            has_only_repeats = pending and sample.settled <= settled
            meter.pauses = meter.pauses + 1 if has_only_repeats else 0
        return previous_ns

    def _judge(
        self, meter: DispatcherMeter, episode: Episode, sample: ConsumerSample, pending: int, previous_ns: int
    ) -> Iterator[float]:
        """Update `episode` with the subscribers' latest acks, and then the consumer's entry in `late`."""
        dispatcher = meter.dispatcher
        oldest = next(dispatcher.pending_seqs(), dispatcher.window.next_seq)
        waited_ns = self._waited_ns(dispatcher, oldest)
        if episode.copy is None or episode.copy.seq != oldest:
            episode.copy = _copy_of(dispatcher, oldest, sample.at_ns)

        rates, is_overdue, is_copy_late = yield from _observe(dispatcher, episode, sample.at_ns, previous_ns, waited_ns)
        if episode.position is not None:
            position = 0 if is_copy_late else episode.position  # it has yet to reach the oldest message again
            episode.lateness.observe(sample, oldest=oldest, pending=pending, position=position, is_overdue=is_overdue)

        advice = meter.advice(episode, rates, pending)
        is_current = self.by_id.get(dispatcher.key) is meter  # an overlapping survey may have dropped the meter
        if advice is not None and is_current:
            self.late[dispatcher.key] = advice
        else:
            self.late.pop(dispatcher.key, None)

    def _waited_ns(self, dispatcher: Dispatcher, seq: int) -> int:
        """Return the age of a message, or 0 if it was not redelivered, or its subscriber has asked for more time."""
        promise = dispatcher.latest_promise(seq)
        if not dispatcher.window.counts.get(seq) or (
            promise is not None and promise.reason is not PromiseReason.BACKOFF
        ):
            return 0
        return consumers.age_s(dispatcher, seq) * SECOND_NS


def key_batches(known: Iterable[int]) -> Iterator[list[int]]:
    """Yield the current keys in batches, because a step for each key would cost more than its check."""
    keys = list(known)
    for start in range(0, len(keys), BATCH_KEYS):
        yield keys[start : start + BATCH_KEYS]


def _observe(
    dispatcher: Dispatcher, episode: Episode, now_ns: int, previous_ns: int, waited_ns: int
) -> Generator[float, None, tuple[list[tuple[float, int]], bool, bool]]:
    """Update the handlers, position and copy of `episode` from each subscriber's acks.

    Returns the known rates with their subscription IDs, whether the oldest pending message, whose age is `waited_ns`,
    is overdue, and whether its redelivery has been buffered for a whole ack wait.
    """
    handlers: dict[int, Handler] = {}
    position: int | None = None
    rates: list[tuple[float, int]] = []
    is_overdue = is_copy_late = False
    for one in list(dispatcher.subscribers.values()):
        number = one.record.subscription_id
        known = 0 if one.active_ns > previous_ns else one.acks  # surveys can be over an ack wait apart
        handler = episode.handlers.get(number) or Handler(one.record.max_in_flight, one.ack_wait_ns, known)
        handlers[number] = handler
        if handler.observe(one.acks, one.active_ns):
            position = one.last_acked if position is None else min(position, one.last_acked)
            is_overdue |= min(waited_ns, now_ns - one.subscribed_ns) >= one.ack_wait_ns
            if (copy := episode.copy) and copy.subscription_id == number:
                copy.observe(one.acks, one.last_acked, one.active_ns)
                is_copy_late = copy.buffered_ns(now_ns) >= one.ack_wait_ns
        if rate := handler.rate(now_ns):
            rates.append((rate, number))
        yield HANDLER_US

    episode.handlers = handlers
    episode.position = position
    return rates, is_overdue, is_copy_late


def _copy_of(dispatcher: Dispatcher, seq: int, now_ns: int) -> RedeliveryInTransit | None:
    window = dispatcher.window
    slot = window.holder_of(seq) if window.counts.get(seq) else None
    holder = None if slot is None else dispatcher.subscribers.get(slot)
    return (
        None
        if holder is None
        else RedeliveryInTransit(seq, holder.record.subscription_id, now_ns, holder.acks, window.next_seq)
    )
