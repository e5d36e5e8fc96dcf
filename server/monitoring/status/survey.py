"""Surveys a leader's channels, consumers, mirrors, sources and moves for problems (O350, O351). Pure.

A *consumer* here is a plain subscription or a queue group.

A survey is a generator. It yields empty fragments with their estimated CPU time, at which the caller may let the event
loop run. The state can change at each yield, so the survey iterates over copies and tolerates deleted records.
"""

from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from server.broker.recent_counts import ConsumerNames
from server.broker.retention.arrivals import AHEAD_MAX_NS
from server.config.units import SECOND_NS
from server.extensions.jetstream.records.status import STARTING
from server.monitoring.consumers import describe
from server.monitoring.response import Fragment, Fragments
from server.monitoring.source import MonitoringSource
from server.protocol.bridge_status import BridgeStatus
from server.protocol.responses import FULL_CHANNEL
from store.entries.operations import MarkDurable
from store.errors import MessageLoad
from store.machine.state import Channel, State

from .activities import UNCHECKED, Activities
from .backlogs import KINDS, BacklogSearch
from .facts import MAY_HAVE_MOVED, FutureTimestamp, LeaderFacts, RecentLoss, UnfinishedMove, problems_of_copy
from .findings import Finding, LateAcks, is_blocked, problem_kind
from .losses import CONSUMER_US, Loss, LossTotals, visit
from .meters import Meters
from .problems.consumers import REFUSALS
from .problems.listing import SAME_KIND_MAX
from .problems.migration import copy_name
from .stuck_search import StuckSearch

ROWS_MAX: Final = 50
"""The most mirrors and sources, and the most moves, that a survey lists. It counts all of them."""

CHANNEL_US: Final = 0.2


@dataclass(slots=True)
class _Worst[Item]:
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


def _copy_rank(copy: BridgeStatus) -> tuple[int, ...]:
    """Rank failed mirrors and sources first, then starting and switching ones, those with a warning, and by lag."""
    return bool(copy.trouble), copy.trouble not in STARTING, copy.is_switching, bool(copy.warning), copy.lag or 0


def _backlog_rank(backlog: Finding) -> tuple[int, ...]:
    return is_blocked(backlog), backlog.count


class Survey:
    """Runs the surveys of one leadership. Surveys may overlap."""

    def __init__(
        self,
        source: MonitoringSource,
        monotonic_ns: Callable[[], int],
        meters: Meters | None = None,
        losses: LossTotals | None = None,
    ) -> None:
        """`losses` has the totals of this leadership, if they have been counted before the first survey."""
        self._source = source
        self._monotonic_ns = monotonic_ns
        self._losses = losses or LossTotals(source, monotonic_ns)
        self._search: BacklogSearch | None = None
        """The last finished search for backlogs, on which the next one builds."""
        self._stuck = StuckSearch(source, monotonic_ns, meters)
        self.latest: LeaderFacts | None = None
        """The findings of the last survey, or None if it failed or none has finished yet."""

    def run(self) -> Generator[Fragment, None, LeaderFacts]:
        try:
            self.latest = yield from self._findings()
        except Exception:
            self.latest = None  # or the earlier findings would pass for current ones
            raise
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

    def _findings(self) -> Generator[Fragment, None, LeaderFacts]:
        state = self._source.state() or State()

        copies = _Worst[BridgeStatus](ROWS_MAX, _copy_rank)
        copy_problems = 0

        def add_copy(copy: BridgeStatus) -> None:
            nonlocal copy_problems
            copies.add(copy)
            copy_problems += problems_of_copy(copy)

        yield from self._losses.update(add_copy)
        losses = yield from self._recent_losses()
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
            problem_count=channel_problems + sum(kind.count for kind in losses) + copy_problems + stalled,
        )

    def _backlogs(self, state: State) -> Generator[Fragment, None, list[_Worst[Finding]]]:
        worst = {kind: _Worst[Finding](SAME_KIND_MAX, _backlog_rank) for kind in KINDS}

        def add(backlog: Finding) -> None:
            kind = problem_kind(backlog)
            is_listed_for_losses = kind == "near_limit" and self._losses.recent(backlog.consumer_id) > 0
            if not is_listed_for_losses:
                worst[kind].add(backlog)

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

        yield from visit(list(state.channels.values()), add, CHANNEL_US)
        return worst

    def _may_have_moved(self, consumer: ConsumerNames) -> bool:
        """Return whether a work queue may have released a consumer's jobs because it was a moved durable."""
        store, channels = self._source.store(), self._source.registry_of(consumer.channel)
        if not consumer.durable or store is None or channels is None or store.state.used_level < MarkDurable.level:
            return False
        return channels.limits.for_name(consumer.channel).remove_acked

    def _recent_losses(self) -> Generator[Fragment, None, list[_Worst[RecentLoss]]]:
        """Return the largest recent losses of each kind."""
        now_ns, given_up = self._monotonic_ns(), self._source.given_up()
        kinds = ("lost", "copy_lost", "dropped", "dead_letters", "dead_letters_lost", *REFUSALS)
        worst = {kind: _Worst[RecentLoss](SAME_KIND_MAX, lambda loss: (loss.count,)) for kind in kinds}

        def add_lost(loss: Loss) -> None:
            if not (count := loss.counter.recent(now_ns)):
                return
            owner = loss.owner
            if isinstance(owner, ConsumerNames):
                reason = MAY_HAVE_MOVED if self._may_have_moved(owner) else ""
                worst["lost"].add(RecentLoss("lost", owner.channel, describe(owner), count, reason=reason))
            else:
                name = copy_name(owner.direction, owner.stream)
                worst["copy_lost"].add(RecentLoss("copy_lost", owner.channel, name, count))

        def add_given_up(key: int) -> None:
            if (counts := given_up.get(key)) is None:
                return
            for kind, counter in (("dropped", counts.dropped), ("dead_letters", counts.dead_letters)):
                if count := counter.recent(now_ns):
                    worst[kind].add(RecentLoss(kind, counts.consumer.channel, describe(counts.consumer), count))

        yield from visit(list(given_up), add_given_up, CONSUMER_US)
        yield from visit(list(self._losses.by_key.values()), add_lost, CONSUMER_US)
        self._add_refusals(worst, now_ns)
        return list(worst.values())

    def _add_refusals(self, worst: dict[str, _Worst[RecentLoss]], now_ns: int) -> None:
        for refusal, counter in self._source.refusals():
            if count := counter.recent(now_ns):
                is_full = refusal.kind == "publishes_refused" and refusal.reason == FULL_CHANNEL
                # The advice for `publishes_refused` is a higher max_channels, which does not help a full channel.
                kind = "channel_full" if is_full else refusal.kind
                worst[kind].add(RecentLoss(kind, refusal.channel, "", count, refusal.reason))
