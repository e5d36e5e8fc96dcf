"""Tracks proposed entries, and reports the outcome of each to its callback exactly once. Pure.

Proposals are kept in log order, so their outcomes are reported in log order too.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from raft.journal.log import LogEntry


@dataclass(frozen=True, slots=True)
class Applied:
    """The outcome of an entry that was committed and applied. `result` is the state machine's result for it."""

    result: object


@dataclass(frozen=True, slots=True)
class Unknown:
    """The outcome of an entry that was logged before leadership ended. A later leader may or may not commit it."""


Outcome: TypeAlias = Applied | Unknown
Done: TypeAlias = Callable[[Outcome], None]

_UNKNOWN = Unknown()


class Proposals:
    """The log entries that this node has proposed as leader and whose callbacks are still waiting for an outcome."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[int, int, Done]] = deque()
        self._encoded_from: dict[tuple[int, int], object] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, index: int, term: int, done: Done, encoded_from: object = None) -> None:
        """Register `done` for the outcome of the entry at `index`, which must be higher than every waiting index."""
        assert not self._waiting or self._waiting[-1][0] < index
        self._waiting.append((index, term, done))
        self._encoded_from[index, term] = encoded_from

    def encoded_from(self, index: int, term: int) -> object:
        """Return the original object behind a log entry that this node proposed, so that it need not be decoded again.

        Return None if the entry is not one of this node's waiting proposals. The index and the term together identify
        an entry uniquely (Raft paper, section 5.3).
        """
        return self._encoded_from.get((index, term))

    def settle(self, entries: Sequence[LogEntry], results: Sequence[object]) -> None:
        """Report the `results` of applied `entries` to their callbacks, in log order. A callback may call `add`."""
        waiting = self._waiting
        for (_, index, term), result in zip(entries, results, strict=True):
            if waiting and waiting[0][0] == index:
                _, proposed_term, done = waiting.popleft()
                del self._encoded_from[index, proposed_term]
                done(Applied(result) if term == proposed_term else _UNKNOWN)

    def abandon(self) -> None:
        """Complete every waiting proposal as `Unknown`, because leadership has ended."""
        self._encoded_from.clear()
        while self._waiting:
            self._waiting.popleft()[2](_UNKNOWN)
