"""Counts the messages that the leader has recently lost or refused to store, for the list of problems (O350). Pure."""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final, NamedTuple

RECENT_NS: Final = 300_000_000_000
"""The time for which a loss of messages is reported as a current problem, in nanoseconds."""

REFUSALS_MAX: Final = 100
"""The number of distinct refusals whose counts are kept. Clients choose the channel names, so there must be a limit."""


@dataclass(slots=True)
class RecentCount:
    """A counter that also knows how much it has grown since it last stayed unchanged for `RECENT_NS`."""

    total: int = 0
    _recent: int = 0
    _last_ns: int = 0

    def add(self, count: int, now_ns: int) -> None:
        self.total += count
        self._recent, self._last_ns = self.recent(now_ns) + count, now_ns

    def recent(self, now_ns: int) -> int:
        return self._recent if now_ns - self._last_ns < RECENT_NS else 0


class RefusedWrite(NamedTuple):
    """A cause of refusals. `kind` is the kind of problem as which it is listed."""

    kind: str
    channel: str
    reason: str


class RecentRefusals(OrderedDict[RefusedWrite, RecentCount]):
    """The counts by cause, the most recent last."""

    def count(self, refusal: RefusedWrite, now_ns: int) -> None:
        self.setdefault(refusal, RecentCount()).add(1, now_ns)
        self.move_to_end(refusal)
        if len(self) > REFUSALS_MAX:
            self.popitem(last=False)
