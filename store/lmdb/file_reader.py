"""The queries with which the loader reads a file store. `SlowReader` and `SizeReader` document the methods."""

from collections.abc import Sequence
from contextlib import suppress

from store.constants import READ_AHEAD_BYTES
from store.entries import block
from store.entries.message import timestamp_ns
from store.errors import DamagedBlockError, StoreError
from store.lmdb.backend import LmdbBackend
from store.machine.needs import Need
from store.machine.reading import search


class FileReader:
    """Reads the newest commit of `backend`, which has every message that has left the cache of new blocks."""

    threads = 4
    read_ahead_bytes = READ_AHEAD_BYTES

    def __init__(self, backend: LmdbBackend) -> None:
        self._backend = backend

    def cached_block(self, channel_id: int, seq: int) -> tuple[int, bytes] | None:
        return self._backend.view.intact_block(channel_id, seq, may_wait=False)

    def cached_lengths(self, channel_id: int, need: Need) -> Sequence[int]:
        return self._backend.view.intact_lengths(channel_id, need, may_wait=False)

    def lengths(self, channel_id: int, need: Need) -> Sequence[int]:
        with self._backend.reading() as view:
            return view.lengths(channel_id, need)

    def blocks_from(self, channel_id: int, seq: int, max_bytes: int) -> list[tuple[int, bytes]]:
        with self._backend.reading() as view:
            view.prefetch(channel_id, seq, max_bytes)
            blocks = [view.block_at(channel_id, seq)]
            with suppress(StoreError):  # the stored blocks end here, or a later read reports the damage
                while (max_bytes := max_bytes - len(blocks[-1][1])) > 0:
                    first_seq, data = blocks[-1]
                    blocks.append(view.block_at(channel_id, first_seq + block.count(data)))
            return blocks

    def next_block(self, channel_id: int, seq: int) -> int:
        return self._backend.next_block(channel_id, seq)

    def first_at_or_after(self, channel_id: int, seqs: range, time_ns: int) -> tuple[int, bool]:
        first_seq, messages = 0, list[bytes]()
        unreadable: set[int] = set()

        def timestamp_from(seq: int) -> int:
            """Return the timestamp of the first readable message from `seq` on, or `time_ns` if there is none."""
            nonlocal first_seq, messages
            while seq in seqs and not 0 <= seq - first_seq < len(messages):
                try:
                    first_seq, data = view.block_at(channel_id, seq)
                except DamagedBlockError as error:
                    unreadable.add(seq)
                    seq = error.next_seq if error.next_seq > seq else seqs.stop
                else:
                    messages = block.split(data)
            return timestamp_ns(messages[seq - first_seq]) if seq in seqs else time_ns

        with self._backend.reading() as view:
            found = search(seqs, time_ns, timestamp_from)
        return found, found in unreadable
