"""Tracks proposed entries, and reports the outcome of each to its callback exactly once. Pure.

PySyncObj reports the result of an applied entry, but nothing when the leadership ends first. In that case the waiting
proposals complete as `Unknown`, and any later report about them is ignored. Outcomes are reported in log order.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from raft.engine import SUCCESS, ResultCallback


@dataclass(slots=True)
class Applied:
    """The outcome of an entry that was committed and applied. `result` is the state machine's result for it."""

    result: Any


@dataclass(frozen=True, slots=True)
class Unknown:
    """The outcome of an entry that was logged before leadership ended. A later leader may or may not commit it."""


type Outcome = Applied | Unknown
type Done = Callable[[Outcome], None]

_UNKNOWN = Unknown()


class Proposals:
    """The log entries that this node has proposed as leader and whose callbacks are still waiting for an outcome."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[tuple[int, int], Done, object]] = deque()
        """For each waiting entry: its index and term, its callback, and its unencoded form, which saves decoding."""

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, index: int, term: int, done: Done, encoded_from: object = None) -> ResultCallback:
        """Register `done` for the outcome of the next entry, and return the callback to pass to PySyncObj."""
        assert not self._waiting or self._waiting[-1][0] < (index, term)
        self._waiting.append(((index, term), done, encoded_from))
        return partial(self._complete, (index, term))

    def encoded_from(self, index: int, term: int) -> object:
        """Return an entry's unencoded form, to save decoding it, if it is the oldest waiting proposal, or else None."""
        if not self._waiting:
            return None
        oldest, _, encoded_from = self._waiting[0]
        return encoded_from if oldest == (index, term) else None

    def _complete(self, entry: tuple[int, int], result: object, reason: int) -> None:
        """Pass PySyncObj's result for `entry`, an index and a term, to its callback, unless it was abandoned."""
        if self._waiting and self._waiting[0][0] == entry:
            _, done, _ = self._waiting.popleft()
            done(Applied(result) if reason == SUCCESS else _UNKNOWN)

    def abandon(self) -> None:
        """Complete every waiting proposal as `Unknown`, because leadership has ended."""
        while self._waiting:
            _, done, _ = self._waiting.popleft()
            done(_UNKNOWN)
