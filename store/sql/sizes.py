"""Keeps the size of every message in memory, so that the oldest can be removed without querying the database.

The database may be unreachable, and a full channel removes a message for each new one. Sizes of new messages are
recorded as they are written. Sizes of messages that existed at start-up are read in the background, or on demand if
they are needed sooner. Sizes are kept compressed, and take about one byte per message (measured), and far less if all
sizes are equal. A message whose row is missing has size 0, except on a cluster node, where that is damage (O632).

The background scan also verifies the totals that the start took from a record, and corrects them (O862).
"""

import struct
import threading
import zlib
from array import array
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, cast

from store.entries import block
from store.errors import CorruptionError, DatabaseError
from store.machine.state import Channel, State
from store.sql import chunked
from store.sql.collect import RowBatch
from store.sql.database import Database
from store.sql.load import log_missing

SIZE_BYTES: Final = 4
SIZE_CODE: Final = "I"

RETURNED_MAX: Final = 2048
"""Maximum number of sizes that one lookup returns. The state machine caches them uncompressed for each channel."""

THREAD_NAME: Final = "sql-sizes"

RETRY_S: Final = 1.0

SCAN_DELAY_S: Final = 3.0
"""How long the scan pauses after each channel's oldest sizes, to leave the database to the start and redeliveries."""


@dataclass(slots=True)
class _ChannelSizes:
    first_seq: int = 1
    """The channel's first sequence at start-up."""
    end_seq: int = 1
    """The sequence after the last message that existed at start-up."""
    total_bytes: int = 0
    """The channel's size at start-up."""
    run_bytes: dict[int, int] = field(default_factory=dict)
    """The total size of each negative run that has been read, by run number."""
    run_rows: dict[int, int] = field(default_factory=dict)
    """The number of rows that each of those runs had."""
    runs: dict[int, array[int] | bytes] = field(default_factory=dict)
    """The message sizes in arrays ("runs") of `chunked.CHUNK_ROWS` consecutive messages, by run number.

    Run 0 starts with the first message published since start-up, so older messages are in negative runs. All runs but
    the newest are compressed.
    """

    @property
    def initial_runs(self) -> range:
        """The numbers of the negative runs."""
        return range((self.first_seq - self.end_seq) // chunked.CHUNK_ROWS, 0)

    @property
    def missing_rows(self) -> int:
        return self.end_seq - self.first_seq - sum(self.run_rows.values())

    @property
    def missing_bytes(self) -> int:
        return self.total_bytes - sum(self.run_bytes.values())

    def put(self, number: int, sizes: array[int]) -> None:
        """Keep the `sizes` of the negative run `number`, unless another thread has read them first."""
        if number not in self.run_bytes:
            self.run_bytes[number] = sum(sizes)
            self.run_rows[number] = len(sizes) - sizes.count(0)
            self.runs[number] = zlib.compress(sizes, 1)

    def initial_seqs(self, number: int) -> range:
        """Return the sequences of the negative run `number`."""
        start = self.end_seq + number * chunked.CHUNK_ROWS
        return range(max(start, self.first_seq), start + chunked.CHUNK_ROWS)

    def balanced(self, number: int, sizes: Sequence[int]) -> Sequence[int]:
        """Return the `sizes` of the negative run `number`, such that all negative runs add up to `total_bytes`.

        Rows can be deleted after start-up has counted them and before their sizes are read. Their bytes are attributed
        to the last message from start-up, or they would count towards `max_bytes` until the next restart.
        """
        if number != -1 or len(self.run_bytes) < len(self.initial_runs):
            return sizes
        return [*sizes[:-1], sizes[-1] + self.missing_bytes]

    def add(self, first_seq: int, sizes: Sequence[int]) -> None:
        length = chunked.CHUNK_ROWS
        while sizes:
            number, offset = divmod(first_seq - self.end_seq, length)
            run = self.runs.setdefault(number, array(SIZE_CODE))
            assert isinstance(run, array)
            run.extend(bytes(offset - len(run)))  # pad for messages that were removed before being written
            run.extend(sizes[: length - offset])
            if len(run) == length:
                self.runs[number] = zlib.compress(run, 1)
            first_seq, sizes = first_seq + length - offset, sizes[length - offset :]


class MessageSizes:
    """Message sizes in bytes, by channel and sequence. Call its methods only on the store's thread."""

    def __init__(
        self,
        database: Database,
        channels: Collection[Channel],
        *,
        is_clustered: bool = False,
        uncounted: Container[int] = (),
        on_miscount: Callable[[], None],
    ) -> None:
        """Start reading the sizes of the messages in `channels`, the stored channels, in a background thread.

        That thread calls `on_miscount` if the rows of a channel whose ID is in `uncounted` do not match its totals.
        """
        self._uncounted, self._on_miscount = uncounted, on_miscount
        self.miscounted: deque[int] = deque()
        """The IDs of the channels that `correct` has yet to handle."""
        self._lock = threading.Lock()
        """Held during `_ChannelSizes.put`."""
        self._database = database
        self._is_clustered = is_clustered
        self._channels = defaultdict(
            _ChannelSizes,
            {each.channel_id: _ChannelSizes(each.first_seq, each.last_seq + 1, each.total_bytes) for each in channels},
        )
        self._stopped = threading.Event()
        stored = [(each, self._channels[each.channel_id]) for each in channels]
        threading.Thread(target=self._run, args=[stored], name=THREAD_NAME, daemon=True).start()

    def correct(self, state: State) -> None:
        """Log the missing rows that the scan has found, and subtract them from the sizes of their channels."""
        while self.miscounted:
            channel = state.channels_by_id.get(self.miscounted.popleft())
            if channel is None or channel.first_seq >= self._channels[channel.channel_id].end_seq:
                continue  # nothing of the size from start-up remains
            known = self._channels[channel.channel_id]
            if known.missing_rows:
                log_missing(channel.name, known.missing_rows, known.first_seq, known.end_seq - 1)
            channel.total_bytes -= known.missing_bytes
            known.total_bytes -= known.missing_bytes
            channel.head = None  # it may have cached a balanced size
            state.changes.channels.add(channel.channel_id)

    def record(self, batch: RowBatch) -> None:
        """Update the in-memory message sizes with the additions and removals in `batch`, the next database write."""
        length = chunked.CHUNK_ROWS
        for channel_id in batch.deleted_channels:
            self._channels.pop(channel_id, None)
        for channel_id, first_seq, end_seq in batch.trimmed:
            known = self._channels[channel_id]
            for number in range((first_seq - known.end_seq) // length, (end_seq - known.end_seq) // length):
                known.runs.pop(number, None)
        for run in batch.messages:
            sizes = block.lengths(run.data)[run.first_live_seq - run.first_seq :]
            self._channels[run.channel_id].add(run.first_live_seq, sizes)

    def at(self, channel_id: int, seq: int) -> Sequence[int]:
        """Return the sizes of up to RETURNED_MAX consecutive messages starting at `seq`.

        Sizes that are not in memory yet are read from the database. Raises DatabaseError and CorruptionError.
        """
        known, length = self._channels[channel_id], chunked.CHUNK_ROWS
        number, offset = divmod(seq - known.end_seq, length)
        if number < 0 and number not in known.runs:
            self._put(known, number, self._read_run(channel_id, known.initial_seqs(number)))
        run = known.runs.get(number, b"")
        if isinstance(run, array):
            sizes = run
        elif run:
            sizes = array(SIZE_CODE, zlib.decompress(run))
        else:
            sizes = array(SIZE_CODE)
        # A negative run may lack its start, so it is indexed from the end.
        result = (known.balanced(number, sizes)[offset - length :] if number < 0 else sizes[offset:])[:RETURNED_MAX]
        if not result:
            raise CorruptionError(f"channel {channel_id}, sequence {seq}", "a message", "none")
        return result

    def close(self) -> None:
        """Stop the background thread after its current statement, without waiting for it."""
        self._stopped.set()

    def _run(self, channels: Sequence[tuple[Channel, _ChannelSizes]]) -> None:
        """Read the sizes that limits need first, and then the others. The oldest run may have just one message."""
        self._scan(span for channel, known in channels for span in self._unread(channel, known, known.initial_runs[:2]))
        delay_s = SCAN_DELAY_S
        for channel, known in sorted(channels, key=lambda pair: len(pair[1].initial_runs)):
            if later := known.initial_runs[2:]:
                self._stopped.wait(delay_s)
                delay_s = 0
                self._scan(self._unread(channel, known, later))
            is_read = len(known.run_rows) == len(known.initial_runs)
            if is_read and channel.channel_id in self._uncounted and (known.missing_rows or known.missing_bytes):
                self.miscounted.append(channel.channel_id)
                self._on_miscount()

    def _unread(self, channel: Channel, known: _ChannelSizes, numbers: range) -> Iterator[chunked.Span]:
        """Yield the spans of the runs `numbers`, except those that are read or removed meanwhile."""
        for number in numbers:
            seqs = known.initial_seqs(number)
            if number not in known.run_bytes and channel.first_seq < seqs.stop and channel.channel_id in self._channels:
                yield channel.channel_id, seqs.start, seqs.stop

    def _scan(self, spans: Iterable[chunked.Span]) -> None:
        chunks = chunked.chunks(spans)
        chunk = next(chunks, None)
        while chunk and not self._stopped.is_set():
            try:
                self._read(chunk)
                chunk = next(chunks, None)
            except DatabaseError:
                self._stopped.wait(RETRY_S)

    def _put(self, known: _ChannelSizes, number: int, sizes: array[int]) -> None:
        with self._lock:
            known.put(number, sizes)

    def _read_run(self, channel_id: int, seqs: range) -> array[int]:
        """Return the sizes of `seqs`, some of whose rows may be missing."""
        with self._database.transaction() as connection:
            rows = connection.rows(
                "SELECT seq, size FROM Messages WHERE id=%s AND seq>=%s AND seq<%s", (channel_id, seqs.start, seqs.stop)
            )
        if self._is_clustered and len(rows) < len(seqs):
            expected = f"all messages from {seqs[0]} to {seqs[-1]}"
            raise CorruptionError(f"channel {channel_id}", expected, f"{len(rows)} of them")
        sizes = array(SIZE_CODE, bytes(SIZE_BYTES * len(seqs)))
        for seq, size in cast("list[tuple[int, int]]", rows):
            sizes[seq - seqs.start] = size
        return sizes

    def _read(self, runs: Sequence[chunked.Span]) -> None:
        """Load the sizes of `runs`. One with missing rows needs a slower query, which runs only to verify totals."""
        with self._database.transaction() as connection:
            query = f"SELECT MIN(id), MIN(seq), {connection.packed_sizes} {chunked.IN_SPAN}"
            by_run = {(number, seq): packed for number, seq, packed in chunked.query_each(connection, query, runs)}
        for channel_id, first_seq, end_seq in runs:
            known, packed = self._channels.get(channel_id), cast("bytes", by_run.get((channel_id, first_seq), b""))
            if known is None:
                continue
            number = (first_seq - known.end_seq) // chunked.CHUNK_ROWS
            if len(packed) == SIZE_BYTES * (end_seq - first_seq):
                self._put(known, number, array(SIZE_CODE, struct.unpack(f">{end_seq - first_seq}I", packed)))
            elif channel_id in self._uncounted:
                self._put(known, number, self._read_run(channel_id, range(first_seq, end_seq)))
