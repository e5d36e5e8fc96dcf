"""Counts lost messages on a server that does not run the full status watch yet (O1193)."""

from typing import Final

from server.clock import monotonic_ns
from server.monitoring.periodic import Periodic, run_in_slices
from server.monitoring.source import MonitoringSource

from .losses import LossTotals

INTERVAL_S: Final = 10.0
"""The minimum seconds between two updates. It can be long, because a request for the status runs one too."""

UPDATE_SHARE: Final = 0.001
"""The share of the event loop's time that updates may take."""


class LossWatch:
    """Updates the totals of lost messages periodically, until the status watch continues with them."""

    def __init__(self, source: MonitoringSource) -> None:
        self._source = source
        self.current: tuple[int, LossTotals] | None = None
        """The Raft term in which this server last served clients, and that term's losses."""
        self._updates = Periodic("count of lost messages", self._update)

    def start(self) -> None:
        self._updates.start(INTERVAL_S)

    def on_leadership_gained(self) -> None:
        """Run the first update at once: what a mirror or source loses before it is not reported."""
        self._updates.wake()

    async def stop(self) -> None:
        await self._updates.stop()

    async def _update(self) -> float:
        if not self._source.status().is_serving:
            return INTERVAL_S

        raft = self._source.internals().raft
        term = 0 if raft is None else raft.term
        if self.current is None or self.current[0] != term:
            self.current = term, LossTotals(self._source, monotonic_ns)
        cost_s = await run_in_slices(self.current[1].update())
        return max(INTERVAL_S, cost_s / UPDATE_SHARE)
