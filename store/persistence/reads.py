"""The part of `Store` that reads messages and their sizes.

A tool waits for each read. A server calls `Store.read_in_background`, after which a read can raise NotLoadedError.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import Final

from store.entries.operations import Operation
from store.errors import DamagedBlockError, Load
from store.machine.limits import lengths_at
from store.machine.reading import ChannelReader
from store.machine.state import Channel, State
from store.persistence.backend import Backend
from store.persistence.loader import Loader, ReceiveBlocks, SlowReader
from store.persistence.measurer import Measurer, SizeReader

LENGTHS_MAX: Final = 512
"""The most cached sizes that `lengths_from` returns at a time."""


class Reads:
    """Reads the channels of `state` from memory or from the backend."""

    state: State
    on_damage: Callable[[], None]
    _backend: Backend
    _loader: Loader | None = None
    _measurer: Measurer | None = None

    def _read_through(
        self, reader: SlowReader | None, sizes: SizeReader | None, post: Callable[[Callable[[], None]], None]
    ) -> None:
        """Discard all that was read, and use these readers from now on. Without them, reads block."""
        if self._loader is not None:
            self._loader.close()
        self._loader = loader = None if reader is None else Loader(reader, post)
        self._reading = ChannelReader(loader or self._backend)
        self._reading.on_damage = lambda: self.on_damage()  # noqa: PLW0108  the owner sets it later
        if loader is not None:
            loader.on_unreadable = partial(self.note_unreadable, self.state)
            self._reading.sequential_block_at = partial(loader.block_at, may_read_ahead=True)
            self._measurer = None if sizes is None else Measurer(self.state, sizes, self._backend, loader)

    def note_unreadable(self, state: State, channel_id: int, seq: int) -> None:
        """Record the damage that a background read of `state` has found."""
        channel = state.channels_by_id.get(channel_id) if state is self.state else None
        if channel is not None and seq >= channel.first_seq and self.unreadable.get(channel_id) != seq:
            self._reading.note_unreadable(channel_id, seq)

    def read_messages(self, channel: Channel, seq: int, max_count: int, max_bytes: int) -> tuple[int, list[bytes]]:
        """Return the first existing sequence at or after `seq`, and consecutive messages starting there.

        The result has at most `max_count` messages and `max_bytes` bytes, but a larger first message is still returned.
        It is empty beyond the end of the channel. Raises CorruptionError, naming the channel and the sequence.
        """
        return self._reading.messages(channel, seq, max_count, max_bytes)

    @property
    def unreadable(self) -> Mapping[int, int]:
        """A sequence that could not be read, keyed by channel ID. Only `recheck_unreadable` removes entries.

        An incomplete store reports none, because a copied message cannot be read until it is written.
        """
        return {} if self.state.is_incomplete else self._reading.unreadable

    def recheck_unreadable(self, done: Callable[[], object] = lambda: None) -> None:
        """Forget the unreadable messages that have been removed or can be read again, and then call `done`."""

        def attempt() -> None:
            load = self._reading.recheck_unreadable(self.state.channels_by_id)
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
        return channel.gap_at(seq, (self._loader or self._backend).next_block(channel.channel_id, seq)).stop

    def first_message_at_or_after(self, channel: Channel, timestamp_ns: int, start: int = 0) -> int:
        """Return the first sequence from `start` with a timestamp >= `timestamp_ns`, or `last_seq + 1` (B220, B221)."""
        if self._loader is not None:
            return self._loader.first_at_or_after(self._reading, channel, timestamp_ns, max(start, channel.first_seq))
        return self._reading.first_at_or_after(channel, timestamp_ns, start)

    def timestamp_of(self, channel: Channel, seq: int) -> int:
        """Return the timestamp of message `seq`, which must exist, in Unix nanoseconds."""
        return self._reading.timestamp_ns(channel, seq)

    def lengths_from(self, channel: Channel, seq: int) -> Sequence[int]:
        """Return the sizes of message `seq` and some of the next, with 0 for damaged ones. Raises StoreError.

        This waits for the disk unless `measure` has read them.
        """
        head = channel.head
        if self._measurer is not None and head is not None and head.first_seq <= seq <= head.last_seq:
            begin = seq - head.first_seq
            return [end - start for start, end in pairwise(head.ends[begin : begin + LENGTHS_MAX])]
        try:
            first_seq, lengths = lengths_at(channel, seq, self._backend)
        except DamagedBlockError as error:
            return [0] * len(channel.gap_at(seq, error.next_seq))
        return lengths[seq - first_seq :]

    def read_block(self, channel: Channel, seq: int, last: int) -> bytes:
        """Return a block of the messages or placeholders from `seq`, up to `last` at most. Raises StoreError."""
        return self._reading.block_from(channel, seq, last)

    def load_uncached(self, channel: Channel, seq: int, done: ReceiveBlocks) -> Load | None:
        """Start reading some stored blocks from `seq`, for `done` alone. Return None if this store's reads block."""
        return None if self._loader is None else self._loader.load_uncached(channel.channel_id, seq, done)

    def measure_for(self, operation: Operation) -> Load | None:
        """Read the sizes of the messages that `operation` would remove. Call it again after the load that it returns.

        A leader does this before it proposes a large removal, because all later entries would wait behind that one.
        """
        return None if self._measurer is None else self._measurer.prepare([operation], is_urgent=False)

    def measure(self, channel: Channel, number: int, size: int) -> Load | None:
        """Read the sizes of the oldest `number` messages and `size` bytes. Return the load if that takes one."""
        return None if self._measurer is None else self._measurer.measure(channel, number, size, is_urgent=True)
