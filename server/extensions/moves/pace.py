"""Compares how fast a moving channel is copied with how fast it grows (O803). Pure.

A move is committed only once the copy has caught up. The recipient fetches one part per round trip, and its request
waits behind the publishes that the donor has not read yet, so publishers that saturate the donor can outrun the copy.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

INTERVAL_NS: Final = 10_000_000_000
"""The time over which the copy is compared with the publishers, in nanoseconds. It evens out bursts."""


class Shortfall(NamedTuple):
    """An interval in which the copy has not gained on the publishers. The counts are in messages."""

    seconds: int
    published: int
    copied: int


@dataclass(slots=True)
class CopyPace:
    """Counts the messages that are published and copied, in consecutive intervals.

    The distance between the copy and the channel's end would not do, because a limit such as `max_msgs` caps it.
    """

    shortfall: Shortfall | None = None
    """The last complete interval, if the copy has not gained in it."""
    _start_ns: int = 0
    _start_seq: int = 0
    """The channel's last sequence at the start of the interval."""
    _copied: int = 0
    _fetched_ns: int | None = None
    """The monotonic time of the last fetch, or None before the first."""
    _wanted: int = 0
    _backlog_end: int = 0
    """The channel's last sequence at the first fetch."""

    def note_fetch(self, now_ns: int, wanted: int, count: int, last_seq: int) -> None:
        """Record that a request for the messages from `wanted` on was answered with `count` of them."""
        if self._fetched_ns is None:
            self._backlog_end = last_seq

        # Neither says anything about the copy's speed on new messages: older ones may be much larger, and a long gap
        # means that the recipient was down.
        is_backlog = wanted <= self._backlog_end
        if is_backlog or self._fetched_ns is None or now_ns - self._fetched_ns >= INTERVAL_NS:
            self.shortfall = None
            self._begin_interval(now_ns, last_seq)
        elif now_ns - self._start_ns >= INTERVAL_NS:
            published = last_seq - self._start_seq
            self.shortfall = None
            if published and published >= self._copied:
                self.shortfall = Shortfall((now_ns - self._start_ns) // 10**9, published, self._copied)
            self._begin_interval(now_ns, last_seq)

        if wanted != self._wanted:  # the recipient uses only one answer to a repeated request
            self._copied += count
        self._wanted = wanted
        self._fetched_ns = now_ns

    def _begin_interval(self, now_ns: int, last_seq: int) -> None:
        self._start_ns = now_ns
        self._start_seq = last_seq
        self._copied = 0
