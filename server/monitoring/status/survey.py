"""Surveys a leader's channels, consumers, mirrors, sources and moves for problems (O350, O351). Pure.

A *consumer* here is a plain subscription or a queue group. The store has only totals of lost messages. A loss is recent
if a total has grown since an earlier survey, so the first survey of a leadership only records the totals.

A survey is a generator. It yields empty fragments with their estimated CPU time, at which the caller may let the event
loop run. The state can change at each yield, so the survey iterates over copies and tolerates deleted records.
"""

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

from server.broker.recent_counts import ConsumerNames, RecentCount
from server.broker.retention.arrivals import AHEAD_MAX_NS
from server.config.units import SECOND_NS
from server.extensions.jetstream.status import STARTING, MirrorOrSource
from server.monitoring.consumers import describe, id_of
from server.monitoring.counts import lost_count
from server.monitoring.response import CHUNK_US, Fragment, Fragments
from server.monitoring.source import MonitoringSource
from server.protocol.bridge_status import BridgeStatus
from server.protocol.responses import FULL_CHANNEL
from store.errors import MessageLoad
from store.machine.state import Channel, QueueGroup, State, Subscription

from .activities import UNCHECKED, Activities
from .backlogs import KINDS, BacklogSearch
from .facts import FutureTimestamp, LateAcks, LeaderFacts, RecentLoss, UnfinishedMove, WaitingMessages
from .meters import Meters
from .problems import REFUSALS, SAME_KIND_MAX, copy_name
from .stuck_search import StuckSearch

Item = TypeVar("Item")

ROWS_MAX: Final = 50
"""The most mirrors and sources, and the most moves, that a survey lists. It counts all of them."""

CHANNEL_US: Final = 0.2
CONSUMER_US: Final = 1.5
COUNTED_US: Final = 0.03
"""The approximate CPU time of counting removed messages, per sequence of a queue group or range of acks."""

COPY_US: Final = 6.0
"""The approximate CPU time of examining one mirror or source, in microseconds."""


@dataclass(slots=True)
class _Worst(Generic[Item]):
    """Keeps the `size` items with the highest rank, without sorting all items at once."""

    size: int
    rank: Callable[[Item], tuple[int, ...]]
    count: int = 0
    """The number of items that were added, including those that were not kept."""
    _items: list[Item] = field(default_factory=list)

    def add(self, item: Item) -> None:
        self.count += 1
        self._items.append(item)
        if len(self._items) >= 2 * self.size:
            self._items = self.items()

    def items(self) -> list[Item]:
        return sorted(self._items, key=self.rank, reverse=True)[: self.size]


class Survey:
    """Runs the surveys of one leadership, and keeps the totals of lost messages between them. Surveys may overlap."""

    def __init__(self, source: MonitoringSource, monotonic_ns: Callable[[], int], meters: Meters | None = None) -> None:
        self._source = source
        self._monotonic_ns = monotonic_ns
        self._lost: dict[int | str, tuple[RecentLoss, RecentCount]] = {}
        """The loss counter of each consumer (by ID) and each mirror or source (by channel) that has lost messages."""
        self._applied: int | None = None
        """The applied log index at the last survey. While it stays the same, no consumer needs to be examined again."""
        self._has_totals = False
        """Whether a survey has finished. Until then, a total that is seen for the first time is not a recent loss."""
        self._search: BacklogSearch | None = None
        """The last finished search for backlogs, on which the next one builds."""
        self._stuck = StuckSearch(source, monotonic_ns, meters)
        self.latest: LeaderFacts | None = None
        """The findings of the last survey, or None if it failed or none has finished yet."""

    def run(self) -> Generator[Fragment, None, LeaderFacts]:
        try:
            self.latest = yield from self._findings(is_first=not self._has_totals)
        except Exception:
            self.latest = None  # or the earlier findings would pass for current ones
            raise
        self._has_totals = True
        return self.latest

    def read_timestamps(self) -> Iterator[MessageLoad | None]:
        if self._search is not None:
            yield from self._search.read_remaining()

    def release_dispatchers(self) -> Fragments:
        """Drop the meters of a leadership that has ended, which would keep its dispatchers in memory."""
        for cost_us in self._stuck.meters.forget_offline():
            yield Fragment("", cost_us)

    def activities(self) -> Activities:
        if self.latest is None:
            return UNCHECKED
        return Activities.from_findings(self._stuck.problems, "", self._stuck.meters.rates)

    @property
    def late_consumers(self) -> Mapping[int, LateAcks]:
        return self._stuck.meters.late

    def _findings(self, *, is_first: bool) -> Generator[Fragment, None, LeaderFacts]:
        state = self._source.state() or State()
        internals = self._source.internals()
        applied = None if internals.raft is None else internals.raft.last_applied
        if applied is None or applied != self._applied:
            yield from self._count_losses(state, is_first=is_first)
            self._applied = applied

        # Failed mirrors and sources rank first, then those that are starting, and then those that lag most.
        copies = _Worst[BridgeStatus](
            ROWS_MAX, lambda copy: (bool(copy.trouble), copy.trouble not in STARTING, copy.lag or 0)
        )
        stopped = 0

        def add_copy(link: MirrorOrSource) -> None:
            nonlocal stopped
            copy = self._examine_copy(link, is_first=is_first)
            copies.add(copy)
            stopped += bool(copy.trouble)

        yield from _visit(self._source.mirrors_and_sources(), add_copy, COPY_US)

        # This must follow the consumers, mirrors and sources, because it reads the totals that they have updated.
        losses = yield from self._recent_losses(state, is_first=is_first)
        backlogs = yield from self._backlogs(state)
        future = yield from self._future_timestamps(state)

        moves = sorted((UnfinishedMove(*move) for move in self._source.moves()), key=lambda move: not move.error)
        unowned, stale = state.unowned(), sorted(state.stale)
        stalled = sum(bool(move.error) for move in moves)
        channel_problems = len(unowned) + len(stale) + future.count + sum(kind.count for kind in backlogs)
        return LeaderFacts(
            unowned=unowned[:SAME_KIND_MAX],
            stale=stale[:SAME_KIND_MAX],
            future=future.items(),
            losses=[loss for kind in losses for loss in kind.items()],
            backlogs=[backlog for kind in backlogs for backlog in kind.items()],
            copies=copies.items(),
            moves=moves[:ROWS_MAX],
            copy_count=copies.count,
            move_count=len(moves),
            problem_count=channel_problems + sum(kind.count for kind in losses) + stopped + stalled,
        )

    def _backlogs(self, state: State) -> Generator[Fragment, None, list[_Worst[WaitingMessages]]]:
        worst = {kind: _Worst[WaitingMessages](SAME_KIND_MAX, lambda backlog: (backlog.count,)) for kind in KINDS}

        def add(backlog: WaitingMessages) -> None:
            lost = self._lost.get(backlog.consumer_id) if backlog.kind == "near_limit" else None
            is_listed_for_losses = lost is not None and lost[1].recent(self._monotonic_ns()) > 0
            if not is_listed_for_losses:
                worst["unresponsive" if backlog.unresponsive else backlog.kind].add(backlog)

        search = BacklogSearch(self._source, add, self._search, self._stuck)
        yield from search.run(state)
        self._search = search
        return list(worst.values())

    def _future_timestamps(self, state: State) -> Generator[Fragment, None, _Worst[FutureTimestamp]]:
        """Return the channels whose newest message is more than `AHEAD_MAX_NS` ahead of this node's clock."""
        worst = _Worst[FutureTimestamp](SAME_KIND_MAX, lambda timestamp: (timestamp.ahead_s,))
        now_ns = 0

        def add(channel: Channel) -> None:
            nonlocal now_ns
            if channel.last_timestamp_ns - now_ns > AHEAD_MAX_NS:
                now_ns = self._source.now_ns()  # the survey may have paused since the last reading
            if (ahead_ns := channel.last_timestamp_ns - now_ns) > AHEAD_MAX_NS:
                worst.add(FutureTimestamp(channel.name, ahead_ns // SECOND_NS))

        yield from _visit(list(state.channels.values()), add, CHANNEL_US)
        return worst

    def _count_losses(self, state: State, *, is_first: bool) -> Fragments:
        cost_us = 0.0
        for records in (state.subscriptions, state.groups):
            consumers: list[Subscription | QueueGroup] = list(records.values())
            for record in consumers:
                cost_us += self._examine(state, record, is_first=is_first)
                if cost_us >= CHUNK_US:
                    yield Fragment("", CHUNK_US)
                    cost_us = 0.0
        yield Fragment("", cost_us)

    def _examine(self, state: State, record: Subscription | QueueGroup, *, is_first: bool) -> float:
        """Update a consumer's total of lost messages, and return the CPU time in microseconds."""
        if isinstance(record, Subscription) and record.group_id:  # its queue group has the count
            return CONSUMER_US
        channel = state.channels_by_id.get(record.channel_id)
        if channel is None or not (total := lost_count(record, channel, self._source.dispatchers())):
            return CONSUMER_US
        self._note_consumer(id_of(record), ConsumerNames.of(channel.name, record), total, is_first=is_first)
        return CONSUMER_US + COUNTED_US * (record.holders.size if isinstance(record, QueueGroup) else len(record.acked))

    def _note_consumer(self, key: int, consumer: ConsumerNames, total: int, *, is_first: bool) -> None:
        if key not in self._lost:
            loss = RecentLoss("lost", consumer.channel, describe(consumer), 0)
            self._lost[key] = loss, RecentCount(total if is_first else 0)
        self._raise_total(key, total)

    def _examine_copy(self, link: MirrorOrSource, *, is_first: bool) -> BridgeStatus:
        status = link.bridge_status()
        if status.lost:
            if status.channel not in self._lost:
                loss = RecentLoss("copy_lost", status.channel, copy_name(status.direction, status.stream), 0)
                self._lost[status.channel] = loss, RecentCount(status.lost if is_first else 0)
            self._raise_total(status.channel, status.lost)
        return status

    def _raise_total(self, key: int | str, total: int) -> None:
        """Count any growth of a total as a loss that has happened now. A lower total is ignored."""
        counter = self._lost[key][1]
        if total > counter.total:
            counter.add(total - counter.total, self._monotonic_ns())

    def _recent_losses(self, state: State, *, is_first: bool) -> Generator[Fragment, None, list[_Worst[RecentLoss]]]:
        """Return the largest recent losses of each kind, and drop old counters of deleted consumers and channels.

        `is_first` marks the first survey of a leadership, in which existing totals do not count as recent.
        """
        now_ns, given_up = self._monotonic_ns(), self._source.given_up()
        existing = (state.subscriptions, state.groups, state.channels, self._source.dispatchers(), given_up)
        kinds = ("lost", "copy_lost", "dropped", "dead_letters", "dead_letters_lost", *REFUSALS)
        worst = {kind: _Worst[RecentLoss](SAME_KIND_MAX, lambda loss: (loss.count,)) for kind in kinds}

        def add_lost(key: int | str) -> None:
            if key not in self._lost:  # another run has removed it
                return
            loss, counter = self._lost[key]
            if count := counter.recent(now_ns):
                worst[loss.kind].add(RecentLoss(loss.kind, loss.channel, loss.consumer, count))
            elif not any(key in keys for keys in existing):
                # While its owner exists, the counter must stay, or the next survey would report the whole total as new.
                del self._lost[key]

        def add_given_up(key: int) -> None:
            if (counts := given_up.get(key)) is None:
                return
            if counts.lost:
                self._note_consumer(key, counts.consumer, counts.lost, is_first=is_first)
            for kind, counter in (("dropped", counts.dropped), ("dead_letters", counts.dead_letters)):
                if count := counter.recent(now_ns):
                    worst[kind].add(RecentLoss(kind, counts.consumer.channel, describe(counts.consumer), count))

        yield from _visit(list(given_up), add_given_up, 2 * CONSUMER_US)
        yield from _visit(list(self._lost), add_lost, 2 * CONSUMER_US)
        self._add_refusals(worst, now_ns)
        return list(worst.values())

    def _add_refusals(self, worst: dict[str, _Worst[RecentLoss]], now_ns: int) -> None:
        for refusal, counter in self._source.refusals():
            if count := counter.recent(now_ns):
                is_full = refusal.kind == "publishes_refused" and refusal.reason == FULL_CHANNEL
                # Release 0.6.0 would advise a higher max_channels for any `publishes_refused` that is reported to it.
                kind = "channel_full" if is_full else refusal.kind
                worst[kind].add(RecentLoss(kind, refusal.channel, "", count, refusal.reason))


def _visit(items: Sequence[Item], visit: Callable[[Item], None], cost_us: float) -> Fragments:
    """Call `visit` for each item, which takes about `cost_us`, and yield after each `CHUNK_US` of work."""
    size = int(CHUNK_US / cost_us)
    for start in range(0, len(items), size):
        current_slice = items[start : start + size]
        for item in current_slice:
            visit(item)
        yield Fragment("", len(current_slice) * cost_us)
