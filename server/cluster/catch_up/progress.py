"""Estimates how long a copy will take, allowing for the messages that the leader stores meanwhile. Pure."""

from collections import deque
from dataclasses import dataclass
from typing import Final, NamedTuple

from server.config.units import SECOND_NS, format_duration, friendly_bytes

WINDOW_S: Final = 30.0
"""The time over which rates are averaged."""

OUTRUN_S: Final = 10.0
"""How long the missing bytes must have failed to shrink before traffic is said to outrun the copy."""


NO_SPACE: Final = "its volume has no room for them"


@dataclass(frozen=True, kw_only=True)
class CatchUpProgress:
    """The state of a node's copy, for operators."""

    remaining_bytes: int | None = None
    """An estimate of the missing messages' size, or None until the leader has listed its channels."""
    bytes_per_s: int = 0
    remaining_s: int | None = None
    """None if the time is not known yet, or if the copy will not finish as things are."""
    is_outrun: bool = False
    obstacle: str = ""

    def describe(self) -> str:
        left = "" if self.remaining_bytes is None else f", {friendly_bytes(self.remaining_bytes)} left"
        text = f"it is copying messages from the leader{left}"
        if self.obstacle:
            return f"{text}, but {self.obstacle}"
        if self.bytes_per_s:
            text += f" at {friendly_bytes(self.bytes_per_s)}/s"
        if self.is_outrun:
            return f"{text}, but new messages arrive faster"
        return f"{text}, about {format_duration(self.remaining_s * SECOND_NS)}" if self.remaining_s else text


class _Sample(NamedTuple):
    time_s: float
    missing_bytes: int
    copied_bytes: int


class CatchUpMeter:
    """Counts the copied bytes. Only the start of a round shows how much traffic has added."""

    def __init__(self) -> None:
        self.copied_bytes = 0
        self.missing_bytes = 0
        self.obstacle = ""
        self._samples: deque[_Sample] = deque()
        """The counts at the start of each recent round, oldest first. Only the first can precede the window."""

    def begin_round(self, missing_bytes: int, now_s: float) -> None:
        self.missing_bytes = missing_bytes
        samples = self._samples
        if self.obstacle:  # the time spent waiting says nothing about the speed
            samples.clear()
        samples.append(_Sample(now_s, missing_bytes, self.copied_bytes))
        while len(samples) > 1 and samples[1].time_s <= now_s - WINDOW_S:
            samples.popleft()

    def progress(self, now_s: float) -> CatchUpProgress:
        if not self._samples:
            return CatchUpProgress(obstacle=self.obstacle)
        first, last = self._samples[0], self._samples[-1]
        if self.obstacle or now_s <= first.time_s:
            return CatchUpProgress(remaining_bytes=self.missing_bytes, obstacle=self.obstacle)

        # The gain is the rate at which the missing bytes shrink. Within a round, the count omits new traffic, so it is
        # used only until the samples span enough time.
        span_s = last.time_s - first.time_s
        if span_s >= OUTRUN_S:
            gain_per_s = (first.missing_bytes - last.missing_bytes) / span_s
        else:
            gain_per_s = (first.missing_bytes - self.missing_bytes) / (now_s - first.time_s)
        copied_bytes = self.copied_bytes - first.copied_bytes
        bytes_per_s = copied_bytes / (now_s - first.time_s)
        gain_per_s = min(gain_per_s, bytes_per_s)  # a purge shrinks the rest only once

        is_copying = last.missing_bytes > 0 and copied_bytes > 0
        return CatchUpProgress(
            remaining_bytes=self.missing_bytes,
            bytes_per_s=round(bytes_per_s),
            remaining_s=round(self.missing_bytes / gain_per_s) if gain_per_s > 0 else None,
            is_outrun=span_s >= OUTRUN_S and is_copying and gain_per_s <= 0,
        )
