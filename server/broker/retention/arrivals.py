"""Dates the messages of channels whose timestamps lie in the future, by when the leader first saw them (B206).

Timestamps never decrease within a channel (B203). After one message was stored while the clock was ahead, all later
ones closely follow its timestamp, which says nothing about their age. The leader therefore records when the channel had
reached which sequence. It uses the monotonic clock, because the fault may be a wall clock that is behind and is about
to be corrected. These samples are not replicated, so a new leader counts from its own start. They can only understate
the age of a message.
"""

import logging
from bisect import bisect_left
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, NamedTuple

from server.broker.shell import Shell
from server.config.units import SECOND_NS, format_duration
from stan_common.rate_limit import RateLimit
from store.machine.state import Channel
from store.store import Store

logger = logging.getLogger(__name__)

AHEAD_MAX_NS: Final = 10 * SECOND_NS
"""How far a timestamp may be ahead of the clock before it counts as lying in the future. Node clocks always differ."""

SAMPLES_MAX: Final = 256
"""The most samples that are kept per channel. Beyond it, samples are thinned out to twice the interval."""

WARNING_INTERVAL_NS: Final = 60 * SECOND_NS
"""The minimum interval between warnings about future timestamps. A clock that is set back affects every channel."""


class _Sample(NamedTuple):
    """The messages up to `seq` were already stored at the monotonic time `seen_ns`."""

    seen_ns: int
    seq: int


_SEEN_NS: Final = attrgetter("seen_ns")
_SEQ: Final = attrgetter("seq")


@dataclass(slots=True)
class _History:
    """The samples of one channel in ascending order, at most one for each period of `step_ns`."""

    samples: list[_Sample] = field(default_factory=list)
    step_ns: int = SECOND_NS

    def add(self, sample: _Sample, first_seq: int) -> bool:
        """Add `sample` and drop those below `first_seq`. Return False if it only replaced one of the same period."""
        if self.samples and self.samples[-1].seen_ns // self.step_ns == sample.seen_ns // self.step_ns:
            self.samples[-1] = sample
            return False

        first_kept = bisect_left(self.samples, first_seq, key=_SEQ)
        self.samples = [*self.samples[first_kept:], sample]
        while len(self.samples) > SAMPLES_MAX:
            self.step_ns *= 2
            latest_by_period = {kept.seen_ns // self.step_ns: kept for kept in self.samples}
            self.samples = list(latest_by_period.values())
        return True


@dataclass(slots=True)
class ArrivalTimes:
    """The times at which one leadership saw the messages of channels with timestamps in the future."""

    store: Store
    shell: Shell
    _histories: dict[int, _History] = field(default_factory=dict)
    _log_limit: RateLimit = field(default_factory=lambda: RateLimit(WARNING_INTERVAL_NS))

    def note(self, channel: Channel) -> bool:
        """Record the channel's last sequence if its timestamp lies in the future. Return whether a sample was added."""
        ahead_ns = channel.last_timestamp_ns - self.shell.wall_ns()
        now_ns = self.shell.monotonic_ns()
        if ahead_ns <= AHEAD_MAX_NS:
            return False

        if channel.channel_id not in self._histories:
            self._histories[channel.channel_id] = _History()
            if self._log_limit.admit("future", now_ns) is not None:
                logger.warning(
                    'The newest timestamp of channel "%s" is %s in the future, and new messages follow it:'
                    " check the clock, and see `stan-admin status` for other channels",
                    channel.name, format_duration(ahead_ns // SECOND_NS * SECOND_NS),
                )  # fmt: skip
        return self._histories[channel.channel_id].add(_Sample(now_ns, channel.last_seq), channel.first_seq)

    def forget(self, channel_id: int) -> None:
        self._histories.pop(channel_id, None)

    def oldest_ns(self, channel: Channel) -> int:
        """Return the Unix time from which the age of the channel's oldest message counts. Reads from the store."""
        timestamp_ns = self.store.reads.timestamp_of(channel, channel.first_seq)
        if (history := self._histories.get(channel.channel_id)) is None:
            return timestamp_ns

        # The first sample that covers the oldest message gives a time at which it was already stored.
        at = bisect_left(history.samples, channel.first_seq, key=_SEQ)
        if at == len(history.samples):
            return timestamp_ns
        now_ns = self.shell.wall_ns()
        seen_ago_ns = self.shell.monotonic_ns() - history.samples[at].seen_ns
        return min(timestamp_ns, now_ns - seen_ago_ns)

    def first_younger(self, channel: Channel, age_ns: int) -> int:
        """Return the sequence after the messages that were seen at least `age_ns` ago, or 0 if none is known."""
        if (history := self._histories.get(channel.channel_id)) is None:
            return 0
        count = bisect_left(history.samples, self.shell.monotonic_ns() - age_ns + 1, key=_SEEN_NS)
        return history.samples[count - 1].seq + 1 if count else 0

    def first_at_or_after(self, channel: Channel, time_ns: int) -> int:
        """Return the sequence at which a subscription that starts at `time_ns` begins (B221). Reads from the store.

        Samples override timestamps only if `time_ns` is in the past and the message found is dated in the future.
        Otherwise the subscriber may be resuming from a timestamp that it has received, and must miss nothing after it.
        """
        by_timestamp = self.store.reads.first_message_at_or_after(channel, time_ns)
        now_ns = self.shell.wall_ns()
        if time_ns > now_ns:
            return by_timestamp

        # The added nanosecond includes a message that arrived exactly at `time_ns`.
        by_arrival = self.first_younger(channel, now_ns - time_ns + 1)
        if by_arrival <= by_timestamp:
            return by_timestamp
        is_dated_in_future = self.store.reads.timestamp_of(channel, by_timestamp) > now_ns + AHEAD_MAX_NS
        return by_arrival if is_dated_in_future else by_timestamp
