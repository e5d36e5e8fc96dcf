"""Measures how fast the channels and JetStream's streams grow, from periodic samples of their sizes (O991). Pure.

The samples come from the replicated state, so followers have them too, and storing a message costs nothing extra. All
channels are averaged over the same intervals, so that their rates can be added. Sizes are as `max_bytes` counts them.
"""

from array import array
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from server.config.models.channel_limits import EffectiveLimits
from server.monitoring.response import CHUNK_US, Fragment, Fragments
from store.machine.state import Channel, State

INTERVALS: Final = 6
"""The number of intervals between samples over which a rate is averaged."""

IDLE_US: Final = 0.5
ACTIVE_US: Final = 5.0
"""The CPU time of sampling a channel that has changed within those intervals, in microseconds."""

COLLAPSE_MIN_BYTES: Final = 1024 * 1024


class Trend(NamedTuple):
    """The recent development of one channel."""

    growth_bytes_per_s: float
    """The change of its size, without purges. It is negative if the channel shrinks."""
    new_bytes_per_s: float
    new_msgs_per_s: float
    oldest_age_s: float | None
    """A lower bound on the age of its oldest message, or None if messages were removed in the last interval."""


@dataclass(slots=True)
class _Track:
    """A channel's last sample, and its changes in the recent intervals."""

    first_seq: int
    last_seq: int
    size: int
    oldest_seen_s: float
    """The time of the first sample that had the message which is now the oldest."""
    was_trimmed: bool = False
    changes: array[float] | None = None
    """The growth, the new bytes and the new messages of each interval, oldest first. None stands for all zeros."""


class ChannelGrowth:
    """The trends of all channels. They must not be read while a sample is being taken."""

    def __init__(self, limits_of: Callable[[str], EffectiveLimits]) -> None:
        self._limits_of = limits_of
        self._state: State | None = None
        self._times_s: deque[float] = deque(maxlen=INTERVALS + 1)
        self._tracks: dict[int, _Track] = {}
        """The tracks by channel ID, which is new if a channel is recreated."""

    @property
    def window_s(self) -> float:
        """The time over which the rates are averaged, or 0 if they are not known."""
        return self._times_s[-1] - self._times_s[0] if self._times_s else 0.0

    def follow(self, state: State | None) -> None:
        """Start again if `state` has replaced the sampled one. None stands for a state that is not up to date."""
        if state is not self._state:
            self._state = state
            self._times_s.clear()

    def sample(self, now_s: float) -> Fragments:
        """Record the size of each channel, in time slices."""
        if self._state is None:
            return
        is_first, cost_us = not self._times_s, 0.0
        former, self._tracks = self._tracks, {}
        for channel in list(self._state.channels.values()):
            track = former.pop(channel.channel_id, None)
            if is_first:
                track = _Track(channel.first_seq, channel.last_seq, channel.counted_bytes, now_s)
            elif track is None:
                track = _Track(channel.first_seq, channel.first_seq - 1, 0, now_s)
            if track.changes or track.last_seq != channel.last_seq or track.first_seq != channel.first_seq:
                self._advance(track, channel, now_s)
                cost_us += ACTIVE_US
            self._tracks[channel.channel_id] = track
            if (cost_us := cost_us + IDLE_US) >= CHUNK_US:
                yield Fragment("", cost_us)
                cost_us = 0.0
        while former:  # the deleted channels
            former.popitem()
            if len(former) % 1000 == 0:
                yield Fragment("", CHUNK_US)
        self._times_s.append(now_s)

    def trend(self, channel: Channel) -> Trend | None:
        """Return the channel's trend, or None if it has not been measured yet."""
        track, window_s = self._tracks.get(channel.channel_id), self.window_s
        if track is None or not window_s:
            return None
        age_s = None if track.was_trimmed else self._times_s[-1] - track.oldest_seen_s
        if (changes := track.changes) is None:
            return Trend(0.0, 0.0, 0.0, age_s)
        return Trend(sum(changes[::3]) / window_s, sum(changes[1::3]) / window_s, sum(changes[2::3]) / window_s, age_s)

    def _advance(self, track: _Track, channel: Channel, now_s: float) -> None:
        size, count = channel.counted_bytes, track.last_seq - track.first_seq + 1
        new_msgs, removed = channel.last_seq - track.last_seq, channel.first_seq - track.first_seq
        growth: float = size - track.size
        is_purged = growth < 0 and channel.count < count and self._is_purge(channel, track.size)
        # The sizes of removed messages are not known, so they count as average ones.
        if removed < count and not is_purged:
            new_bytes = max(growth + removed * track.size / count, 0) if new_msgs else 0
        else:
            new_bytes = new_msgs * (size / channel.count if channel.count else track.size / max(count, 1))
        changes = track.changes or array("f", [0] * 3 * INTERVALS)
        if is_purged:  # assume that the channel has otherwise kept the same share of its new bytes as before
            earlier = sum(changes[1::3])
            growth = new_bytes * (max(sum(changes[::3]), 0) / earlier if earlier else 1)
        changes = changes[3:] + array("f", (growth, new_bytes, new_msgs))
        track.changes = changes if any(changes) else None
        track.first_seq = channel.first_seq
        track.last_seq = channel.last_seq
        track.size = size
        track.was_trimmed = removed > 0 and not is_purged
        if removed or not count:
            track.oldest_seen_s = now_s

    def _is_purge(self, channel: Channel, former_size: int) -> bool:
        """Return whether the channel has shrunk by more than its limits or its consumers explain."""
        limits, size = self._limits_of(channel.name), channel.counted_bytes
        if limits.remove_acked or limits.max_age_ns:
            return _is_collapse(former_size, size)
        return not (former_size <= limits.max_bytes < size * 1.1)  # a full channel varies with its messages' sizes


class StreamGrowth:
    """The growth of all streams of the embedded JetStream together."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque(maxlen=INTERVALS + 1)

    def sample(self, now_s: float, size: int) -> None:
        if self._samples and _is_collapse(self._samples[-1][1], size):
            self._samples.clear()
        self._samples.append((now_s, size))

    @property
    def window_s(self) -> float:
        return self._samples[-1][0] - self._samples[0][0] if self._samples else 0.0

    @property
    def bytes_per_s(self) -> float | None:
        return (self._samples[-1][1] - self._samples[0][1]) / self.window_s if self.window_s else None


def _is_collapse(before: int, after: int) -> bool:
    """Return whether a size has fallen so far in one interval that it could not do so again in the next."""
    return before - after > max(after, COLLAPSE_MIN_BYTES)
