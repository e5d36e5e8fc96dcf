"""Searches the payloads of a channel for a pattern, one bounded step at a time (O993).

Nothing is kept between two steps, so any node can run the next one, and a search is cancelled by not running it.

The loader reads ahead while the previous blocks are searched. Those are the first to be evicted afterwards, so a search
does not displace what subscribers need. The comparing is done on the store's thread, because on another one it would
hold the GIL for longer than a time slice.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, Protocol

from store.entries import block
from store.entries.message import payload
from store.errors import CorruptionError, GapError, MessageLoad, NotLoadedError, UnreadableError
from store.machine.reading import bytes_of
from store.machine.state import Channel
from store.persistence.reads import StoreReader

STEP_MAX_BYTES: Final = 64 * 1024 * 1024
STEP_MAX_NS: Final = 250_000_000

SLICE_NS: Final = 250_000
"""How long a step occupies the event loop at a time. A publish may be delayed this long in each loop iteration."""

SLICE_MAX_NS: Final = 2_000_000
BUSY_DIVISOR: Final = 8
"""On a busy loop, a slice grows to the time of the other work divided by this, so that the search does not starve."""

SLICE_MESSAGES: Final = 128
"""The number of a block's messages that may be ruled out between two readings of the clock."""


class PayloadPattern(Protocol):
    """Decides which payloads a search returns."""

    def may_be_in(self, data: bytes) -> bool:
        """Return False only if no payload in `data`, a whole block or message, can match."""

    def is_in(self, payload: bytes) -> bool: ...


@dataclass(frozen=True, slots=True)
class LiteralBytes:
    """A `PayloadPattern` that matches exactly these bytes."""

    text: bytes

    def may_be_in(self, data: bytes) -> bool:
        return self.text in data

    def is_in(self, payload: bytes) -> bool:
        return self.text in payload


@dataclass(frozen=True, slots=True)
class PayloadQuery:
    """The pattern to find, and the limits of one step's matches. The first match may exceed `max_bytes`."""

    pattern: PayloadPattern
    seqs: range
    max_count: int
    max_bytes: int


class SearchStep:
    """Searches the start of a query's range, and records the `matches` among the sequences `first` to `next - 1`.

    The requested messages before `first` are no longer stored. If `damage` is set, it says why none of the step's
    messages could be read. A step therefore ends before a gap or damage, and leaves it to the next step to report.
    """

    def __init__(self, reads: StoreReader, channel: Channel, query: PayloadQuery) -> None:
        self.first = self.next = min(query.seqs.start, query.seqs.stop)
        self.matches: list[bytes] = []
        self.damage: str | None = None
        self._reads = reads
        self._channel = channel
        self._query = query
        self._searched_bytes = self._matched_bytes = 0
        self._is_over = not query.max_count

    def run(self, monotonic_ns: Callable[[], int]) -> Iterator[MessageLoad | None]:
        """Yield each load to wait for, and None after a time slice. Raises StoreError if the store is unavailable."""
        begin_ns = resumed_ns = monotonic_ns()
        slice_ns = SLICE_NS
        for load in self._work():
            now_ns = monotonic_ns()
            is_spent = now_ns - begin_ns >= STEP_MAX_NS or self._searched_bytes >= STEP_MAX_BYTES
            has_advanced = self.next > self._query.seqs.start
            if is_spent and has_advanced:
                return

            if load is not None or now_ns - resumed_ns >= slice_ns:
                yield load
                resumed_ns = monotonic_ns()
                if load is None:
                    other_work_ns = resumed_ns - now_ns
                    slice_ns = min(max(other_work_ns // BUSY_DIVISOR, SLICE_NS), SLICE_MAX_NS)

    def _work(self) -> Iterator[MessageLoad | None]:
        """Search block by block. Yield each load to wait for, and None wherever the step may pause or end."""
        channel = self._channel
        # Skipping a damaged block needs two results at once: its error, and where the next block begins. These
        # references keep both in memory.
        loads = deque[MessageLoad](maxlen=2)
        while not self._is_over and self.next < self._query.seqs.stop:
            if self._reads.is_closed or self._reads.state.channels.get(channel.name) is not channel:
                return  # the channel has been deleted, moved or replaced meanwhile
            try:
                chunk = self._read()
            except NotLoadedError as missing:
                loads.append(missing.load)
                yield missing.load
                continue
            if chunk is not None:
                yield from self._search(*chunk)
            yield None

    def _read(self) -> tuple[int, bytes] | None:
        """Return the block that contains `next`, or record why there is none."""
        channel = self._channel
        if self.next < channel.first_seq:
            self._skip_to(channel.first_seq)
            return None
        if (recent := channel.tail.find(self.next)) is not None:
            return recent.first_seq, bytes(recent.data)

        try:
            return self._reads.stored_block(channel, self.next, bytes_of(channel, self._query.seqs.stop - self.next))
        except GapError as gap:
            self._skip_to(gap.seqs.stop)
        except UnreadableError:
            raise
        except CorruptionError as error:
            if self.next == self.first:
                self.next = min(self._reads.next_block(self._channel, self.next), self._query.seqs.stop)
                self.damage = str(error)
            self._is_over = True
        return None

    def _skip_to(self, seq: int) -> None:
        """Skip the missing messages before `seq` if the step has searched nothing yet, and otherwise end the step."""
        if self.next == self.first:
            self.first = self.next = min(seq, self._query.seqs.stop)
        else:
            self._is_over = True

    def _search(self, first_seq: int, data: bytes) -> Iterator[None]:
        """Search the block `data`, which begins at `first_seq`, from `next` on. Yield wherever the step may pause."""
        pattern = self._query.pattern
        end = min(first_seq + block.count(data), self._query.seqs.stop)
        if block.is_lost(data):
            self._skip_to(end)
            return

        # A hit in the whole block is only a candidate: it may be in another field, or span two messages.
        if pattern.may_be_in(data):
            messages = block.split(data)
            for start in range(self.next, end, SLICE_MESSAGES):
                stop = min(start + SLICE_MESSAGES, end)
                part = messages[start - first_seq : stop - first_seq]
                for seq, message in enumerate(part, start):
                    if not pattern.may_be_in(message):
                        continue
                    if pattern.is_in(payload(message)):
                        self._add(seq, message)
                        if self._is_over:
                            return

                    # A pattern's exact comparison can take longer than a whole slice.
                    self.next = seq + 1
                    yield
                self.next = stop
                yield

        self.next = end
        self._searched_bytes += len(data)

    def _add(self, seq: int, message: bytes) -> None:
        """Record a match. One that exceeds `max_bytes` is left for the next step, unless it is this step's first."""
        self._matched_bytes += len(message)
        is_full = self._matched_bytes > self._query.max_bytes
        self.next = seq
        if not (is_full and self.matches):
            self.matches.append(message)
            self.next += 1
        self._is_over = is_full or len(self.matches) >= self._query.max_count
