"""Makes room for messages in a channel with `refuse_when_full`, by displacing acknowledged ones (B474, B475).

Counting a channel's unapplied messages is too slow for every publish. After counting, the channel therefore gets an
allowance, `LiveChannel.room`. Each message uses at least its share of both limits from it, even on the fast path, and
the messages are counted again when it runs out.
"""

import logging
import sys
from bisect import bisect_left
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate
from typing import Final

from server.broker.channels import Channels
from server.broker.ingest.batches import BATCH_MAX_BYTES, Batches
from server.broker.ingest.open_batch import ROOM_MARGIN_BYTES, LiveChannel
from server.broker.removal_steps import STEP_BYTES, STEP_MESSAGES
from server.broker.retention.work_queues import WorkQueues
from store.entries.operations import NO_LIMITS, Expire
from store.errors import NotLoadedError, StoreError
from store.machine.state import Channel, State
from store.store import Store

logger = logging.getLogger(__name__)

SPARE_DIVISOR: Final = 128
SPARE_MAX: Final = 1024
"""A publish displaces this many further messages, or that fraction of the channel, so that the next ones need not."""

QUIET_S: Final = 1.0
"""The time without a refusal after which a channel is logged as having resumed. A busy one fills up many times."""


@dataclass(slots=True)
class QueueCapacity:
    """Enforces `max_msgs` and `max_bytes` on the leader, for the channels with `refuse_when_full`."""

    store: Store
    state: State
    batches: Batches
    channels: Channels
    work_queues: WorkQueues
    _counted: tuple[tuple[int, int, int], int] = ((0, 0, 0), 0)
    """The last count of unapplied bytes, after its channel ID and its range of sequences. Refusals reuse it."""
    _full: dict[LiveChannel, bool] = field(default_factory=dict)
    """The channels that are logged as full, and whether each has refused a message since it was last looked at."""

    def take(self, live: LiveChannel, count: int, size: int) -> bool:
        """Return whether `count` messages of `size` bytes each fit. An empty channel has room for any (B326)."""
        if live.room >= (cost := count * (size + ROOM_MARGIN_BYTES)):
            live.room -= cost
            return True
        channel = self.state.channels_by_id.get(live.channel_id) or Channel(live.channel_id, live.name, NO_LIMITS)
        added = live.seq - channel.last_seq + count
        excess, excess_bytes = self._excess(channel, added, self._unapplied_bytes(channel, live) + count * size)
        live.has_refused = max(excess, excess_bytes) > 0 and not self._displace(channel, live, excess, excess_bytes)
        if live.has_refused:
            self._note_full(live)
        leaving, ends = max(live.kept_from - channel.first_seq, 0), self._ends(channel, live, 0)
        leaving_bytes = ends[min(leaving, len(ends) - 1)] - ends[0]
        live.room = max(min((leaving - excess) * ROOM_MARGIN_BYTES, leaving_bytes - excess_bytes), 0)
        return not live.has_refused

    def next_shrink(self, channel: Channel, live: LiveChannel) -> int:
        """Return the first sequence that brings a channel one step closer to limits that were lowered.

        Raises NotLoadedError.
        """
        excess, excess_bytes = self._excess(channel, 0, 0)
        if (load := self.store.reads.measure(channel, 0, min(excess_bytes, STEP_BYTES))) is not None:
            raise NotLoadedError(load)
        self._measure_ahead(channel)
        end = self._end_of(channel, live, excess, min(excess_bytes, STEP_BYTES))
        return min(end, self.work_queues.first_job(channel)) if end > channel.first_seq else end

    def _measure_ahead(self, channel: Channel) -> None:
        """Have the store read the sizes that the next publishes to a nearly full channel need. `take` cannot wait."""
        spare = 2 * min(channel.count // SPARE_DIVISOR, SPARE_MAX)
        excess, excess_bytes = self._excess(channel, spare + 1, BATCH_MAX_BYTES)
        if max(excess, excess_bytes) > 0:
            self.store.reads.measure(channel, spare + 1, min(excess_bytes, BATCH_MAX_BYTES))

    def _excess(self, channel: Channel, added: int, added_bytes: int) -> tuple[int, int]:
        # Until a reload is applied, the store enforces the earlier limits, by removing messages.
        limits, stored, total = self.channels.limits.of(channel.name), channel.limits, channel.count + added
        total_bytes = channel.total_bytes + added_bytes + total * self.channels.limits.message_overhead
        return (
            total - min(limits.max_msgs or sys.maxsize, stored.max_msgs or sys.maxsize),
            total_bytes - min(limits.max_bytes or sys.maxsize, stored.max_bytes or sys.maxsize),
        )

    def _displace(self, channel: Channel, live: LiveChannel, excess: int, excess_bytes: int) -> bool:
        """Propose the removal of the excess, unless a part of it is still needed. Return whether it will be removed."""
        stored, stored_bytes = self._excess(channel, 0, 0)
        if stored > STEP_MESSAGES or stored_bytes > STEP_BYTES:  # too much for one entry, so the sweeps remove it
            return False
        try:
            end = min(self._end_of(channel, live, excess, excess_bytes), live.seq + 1)
        except StoreError:  # the store reports it
            return False
        if end > max(live.kept_from, channel.first_seq):
            if end > channel.last_seq + 1 or end > (needed := self.work_queues.first_job(channel)):
                return False
            live.keep_from(min(end + min(channel.count // SPARE_DIVISOR, SPARE_MAX), needed))
            note = self.channels.changed_settings.take(channel, live.kept_from)
            self.batches.add(Expire(channel.channel_id, live.kept_from), note=note)
            self._measure_ahead(channel)
        return True

    def _end_of(self, channel: Channel, live: LiveChannel, count: int, size: int) -> int:
        """Return the sequence after the oldest `count` messages and `size` bytes. It may be beyond the stored ones."""
        ends = self._ends(channel, live, size)
        return channel.first_seq + max(count, bisect_left(ends, ends[0] + size))

    def _ends(self, channel: Channel, live: LiveChannel, size: int) -> list[int]:
        """Return the running total of the counted sizes of the oldest messages, for at least `size` bytes if stored."""
        start, ends = live.measured or (channel.first_seq, [0])
        del ends[: min(channel.first_seq - start, len(ends) - 1)]
        live.measured, overhead = (channel.first_seq, ends), self.channels.limits.message_overhead
        while ends[-1] - ends[0] < size and len(ends) <= channel.count:
            lengths = self.store.reads.lengths_from(channel, channel.first_seq + len(ends) - 1)
            ends += accumulate((length + overhead for length in lengths), initial=ends.pop())
        return ends

    def _unapplied_bytes(self, channel: Channel, live: LiveChannel) -> int:
        if (key := (live.channel_id, last_seq := channel.last_seq, live.seq)) != self._counted[0]:
            runs = self.batches.unapplied(live) if live.seq > last_seq else ()
            self._counted = key, sum(sum(map(len, messages)) for first, messages in runs if first > last_seq)
        return self._counted[1]

    def _note_full(self, live: LiveChannel) -> None:
        if live not in self._full:
            logger.warning('Channel "%s" is full, and refuses publishes until its durables catch up', live.name)
            self._look_again(live)
        else:
            self._full[live] = True

    def _look_again(self, live: LiveChannel) -> None:
        if self.channels.by_name.get(live.name) is not live:
            del self._full[live]
        elif live.has_refused or self._full[live]:
            self._full[live] = False
            self.batches.shell.call_later(QUIET_S, partial(self._look_again, live))
        else:
            del self._full[live]
            logger.info('Channel "%s" has resumed accepting publishes', live.name)
