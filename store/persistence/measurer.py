"""Reads the sizes of a file store's oldest messages before a removal needs them, without waiting for the disk (O971).

The sizes go into `Channel.head`, where applying an entry finds them. Those in the page cache are read at once, and
others by a *load*, which is a read on another thread. *Urgent* loads, such as those for the entry that is applied next,
have their own threads, so that no publish waits behind a replay or a purge.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final, Protocol, runtime_checkable

from store.entries.operations import Operation
from store.errors import MessageLoad
from store.machine import limits, recounts
from store.machine.needs import AHEAD_BYTES, NeededLengths, removals, unmeasured
from store.machine.reading import LengthReader
from store.machine.state import Channel, State
from store.persistence.loader import Loader

ENTRY_THREADS: Final = 4

LOAD_AHEAD_BYTES: Final = 256 * 1024
"""How many bytes of a full channel's messages a load measures if no entry is waiting for it.

For a small channel, it is an eighth of its size. With small blocks, shorter loads would cost more read operations and
thread switches.
"""

CACHED_READS_MAX: Final = 2
"""After this many reads from the page cache, a thread continues, because the event loop has other work."""


@runtime_checkable
class SizeReader(Protocol):
    """Reads the sizes of consecutive messages from the start of `need`. `LmdbBackend` implements it."""

    def cached_lengths(self, channel_id: int, need: NeededLengths) -> Sequence[int]:
        """Return some of the needed sizes, as far as they can be read without waiting for the disk. May be empty."""

    def lengths(self, channel_id: int, need: NeededLengths) -> Sequence[int]:
        """Return all the needed sizes, or those before a damaged block. It waits for the disk, and is thread-safe."""


class Measurer:
    """Measures the channels of `state`. A method that returns a load must be called again when that is done."""

    def __init__(self, state: State, reader: SizeReader, backend: LengthReader, loader: Loader) -> None:
        self._state = state
        self._reader = reader
        self._backend = backend
        self._loader = loader
        self._entry_threads = loader.new_threads(ENTRY_THREADS)
        self._step_thread = loader.new_threads(1)
        self._loads: dict[tuple[int, bool], MessageLoad] = {}
        """The unfinished loads, by channel ID and urgency."""
        self._unreadable: dict[int, int] = {}
        """The sequence at which a load found nothing, by channel ID. The removal itself handles that damage."""

    def prepare(self, operations: Sequence[Operation], *, is_urgent: bool) -> MessageLoad | None:
        """Read the sizes of the messages that `operations` will remove.

        Return a load to wait for, or None if the operations can be applied without waiting for the disk.
        """
        awaited = None
        for channel, number, size, added in removals(self._state, operations):
            if added:
                # More publishes are likely to follow, so measure for the next few entries too.
                ahead = max(number, 0) + 3 * added
                ahead_bytes = 4 * max(size, 0) + 2 * AHEAD_BYTES
                is_ready = unmeasured(channel, number, size).is_met
                load_bytes = min(LOAD_AHEAD_BYTES, channel.total_bytes // 8) if is_ready else 0
                if self.measure(channel, ahead, ahead_bytes, is_urgent=is_urgent, load_bytes=load_bytes) is None:
                    continue

            # The operations wait only if sizes are missing that they need themselves.
            awaited = self.measure(channel, number, size, is_urgent=is_urgent) or awaited
        return awaited

    def measure(
        self, channel: Channel, number: int, size: int, *, is_urgent: bool, load_bytes: int = 0
    ) -> MessageLoad | None:
        """Read the sizes of the channel's oldest messages, until they cover `number` messages and `size` bytes.

        Return a load to wait for, or None if the sizes are in memory or unreadable. A new load measures at least
        `load_bytes` of messages.
        """
        channel_id = channel.channel_id
        key = channel_id, is_urgent
        reads = 0
        while not (need := unmeasured(channel, number, size)).is_met:
            if key in self._loads:
                return self._loads[key]
            if reads < CACHED_READS_MAX and (lengths := self._reader.cached_lengths(channel_id, need)):
                limits.extend_head(channel, need.seqs.start, lengths)
                reads += 1
            elif self._unreadable.get(channel_id) == need.seqs.start:
                break
            else:
                threads = self._entry_threads if is_urgent else self._step_thread
                query = partial(self._read, channel, need._replace(size=max(need.size, load_bytes)))
                self._loads[key] = self._loader.start(threads, query, partial(self._finish, key, channel, need))
        return None

    def _read(self, channel: Channel, need: NeededLengths) -> tuple[int, Sequence[int]]:
        """Read the needed sizes on a loader thread, and return their first sequence with them."""
        # A limit may have removed the first messages while the load was queued.
        removed_count = max(channel.first_seq - need.seqs.start, 0)
        need = need.after(removed_count, 0)
        return need.seqs.start, self._reader.lengths(channel.channel_id, need)

    def _finish(
        self,
        key: tuple[int, bool],
        channel: Channel,
        need: NeededLengths,
        result: tuple[int, Sequence[int]] | Exception,
    ) -> None:
        """Cache the sizes that a load has read, or record where it found none, so that it is not repeated."""
        del self._loads[key]
        if isinstance(result, Exception) or not result[1]:
            self._unreadable[channel.channel_id] = need.seqs.start
        else:
            limits.extend_head(channel, *result)

    def lengths_at(self, channel_id: int, seq: int) -> tuple[int, Sequence[int]]:
        """Return a sequence and the sizes of some messages from there on, for measuring a damaged channel again.

        The sequence is `seq`, or the first one of the block that contains it.
        Unlike the backend's method, this raises NotLoadedError instead of waiting for the disk.
        """
        seqs = range(seq, self._state.channels_by_id[channel_id].stored_end)
        query = partial(self._reader.lengths, channel_id, NeededLengths(seqs, 0, recounts.STEP_BYTES))
        cached = self._reader.cached_lengths(channel_id, NeededLengths(seqs, 1, 0))
        if lengths := cached or self._loader.result(channel_id, ("sizes", seq), query):
            return seq, lengths
        return self._backend.lengths_at(channel_id, seq)  # the load has brought the damaged block into the page cache
