"""Reads the messages of a store and their sizes.

A tool waits for each read. A server calls `Store.read_in_background`, after which a read can raise NotLoadedError.
That error has the *load*, a read on another thread, and the caller repeats its call when the load is done.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import Final

from store.entries.operations import Operation
from store.errors import DamagedBlockError, MessageLoad, NotLoadedError
from store.machine.limits import lengths_at
from store.machine.reading import ChannelReader, ReadCursor, search
from store.machine.state import Channel, State
from store.persistence.backend import Backend
from store.persistence.loader import Loader, SlowReader
from store.persistence.measurer import Measurer, SizeReader

LENGTHS_MAX: Final = 512
"""The most cached sizes that `lengths_from` returns at a time."""


class StoreReader(ChannelReader):
    """Reads the channels of `state` from memory or from `backend`. Installing a snapshot creates a new `StoreReader`.

    With `slow_reader`, reads run in the background, and `post` brings their results to the store's thread.
    """

    def __init__(
        self,
        state: State,
        backend: Backend,
        slow_reader: SlowReader | None,
        post: Callable[[Callable[[], None]], None],
        on_damage: Callable[[], None],
    ) -> None:
        self.state = state
        self._backend = backend
        self.is_closed = False
        self._loader = None if slow_reader is None else Loader(slow_reader, post, self.note_if_stored)
        super().__init__(backend, on_damage)
        self.measurer: Measurer | None = None
        if self._loader is not None and isinstance(backend, SizeReader):
            self.measurer = Measurer(state, backend, backend, self._loader)

    def _fetch(self, channel: Channel, seq: int, size: int, cursor: ReadCursor | None, /) -> tuple[int, bytes]:
        if self._loader is None:
            return self._backend.block_at(channel.channel_id, seq)
        return self._loader.block_at(channel, seq, size, cursor)

    def close(self) -> None:
        self.is_closed = True
        self.unreadable.clear()
        if self._loader is not None:
            self._loader.close()

    def note_if_stored(self, channel_id: int, seq: int) -> None:
        """Record the damage that a background read has found, unless the message has been removed meanwhile."""
        if self.is_closed:
            return
        channel = self.state.channels_by_id.get(channel_id)
        if channel is not None and seq >= channel.first_seq and self.unreadable.get(channel_id) != seq:
            self.note_unreadable(channel_id, seq)

    def recheck_unreadable(self, done: Callable[[], object]) -> None:
        """Forget the unreadable messages that have been removed or can be read again, and then call `done`."""

        def attempt() -> None:
            load = self.forget_readable(self.state.channels_by_id)
            if load is None:
                done()
            else:
                load.when_done(attempt)

        if self._loader is not None:
            self._loader.forget_errors()
        attempt()

    def next_block(self, channel: Channel, seq: int) -> int:
        """Return the first sequence of the next block after the unreadable message `seq`, so that it can be skipped.

        Return `last_seq + 1` if there is no further block. Raises CorruptionError.
        """
        source = self._loader or self._backend
        next_stored = source.next_block(channel.channel_id, seq)
        return channel.gap_at(seq, next_stored).stop

    def first_message_at_or_after(self, channel: Channel, time_ns: int, start: int = 0) -> int:
        """Return the first sequence from `start` with a timestamp >= `time_ns`, or `last_seq + 1` (B220, B221).

        A search that needs more than the blocks in memory runs entirely on a thread. Loading its blocks one by one
        might never end, because the search starts from the oldest message, which a limit can keep removing.
        """
        if self._loader is None or channel.last_timestamp_ns < time_ns:
            return self.first_at_or_after(channel, time_ns, start)

        # Only the backend has the messages in `stored`. If the answer is after them, the blocks in memory suffice.
        start = max(start, channel.first_seq)
        stored = range(start, max(channel.stored_end, start))
        end = channel.last_seq + 1
        timestamp_of = partial(self.timestamp_of, channel)
        if not stored or (stored.stop < end and timestamp_of(stored.stop) < time_ns):
            return search(range(stored.stop, end), time_ns, timestamp_of)

        with suppress(NotLoadedError):  # expiry usually finds its answer in the oldest block
            if not self._loader.is_searching(channel.channel_id, time_ns):
                return self.first_at_or_after(channel, time_ns, start)

        seq, is_unreadable = self._loader.first_at_or_after(channel.channel_id, stored, time_ns)
        if is_unreadable and seq in stored:  # otherwise a limit has removed it
            timestamp_of(seq)  # reports the damage
        return max(seq, start)

    def lengths_from(self, channel: Channel, seq: int) -> Sequence[int]:
        """Return the sizes of message `seq` and some of the next, with 0 for damaged ones. Raises StoreError.

        This waits for the disk unless `measure` has read them.
        """
        head = channel.head
        if self.measurer is not None and head is not None and head.first_seq <= seq <= head.last_seq:
            begin = seq - head.first_seq
            return [end - start for start, end in pairwise(head.ends[begin : begin + LENGTHS_MAX])]
        try:
            first_seq, lengths = lengths_at(channel, seq, self._backend)
        except DamagedBlockError as error:
            return [0] * len(channel.gap_at(seq, error.next_seq))
        return lengths[seq - first_seq :]

    def measure_for(self, operation: Operation) -> MessageLoad | None:
        """Read the sizes of the messages that `operation` would remove. Call it again after the load that it returns.

        A leader does this before it proposes a large removal, because all later entries would wait behind that one.
        """
        return None if self.measurer is None else self.measurer.prepare([operation], is_urgent=False)

    def measure(self, channel: Channel, number: int, size: int) -> MessageLoad | None:
        """Read the sizes of the oldest `number` messages and `size` bytes. Return a load to wait for, or None."""
        return None if self.measurer is None else self.measurer.measure(channel, number, size, is_urgent=True)
