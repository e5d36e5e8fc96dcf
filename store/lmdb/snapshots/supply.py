"""Reads the records and messages that a cluster member copies from this store, all from one commit (O980)."""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import repeat, takewhile
from typing import Final

from store.entries import block
from store.errors import CorruptionError, DamagedBlockError, StoreError
from store.files.volume import wait_until_thawed
from store.lmdb import layout, records
from store.lmdb.environment import translate_errors
from store.lmdb.pages import Node
from store.lmdb.reading.load import StoredRecords, Tables
from store.lmdb.reading.reader import CommitReader
from store.lmdb.reading.tree import IRREGULAR, Tree
from store.lmdb.snapshots.snapshot import SharedEnvironment
from store.machine.catch_up import FetchedPart, MissingRange, PartKind

ITEM_BYTES: Final = 256
"""What a block or a record counts in a batch besides its size, which limits the number of tiny ones."""

NumberedPart = tuple[int, FetchedPart]
"""The position of a `MissingRange` in its list, and its next part."""


class CatchUpSource:
    """The commit that is the newest when it is first read. The methods block, and raise StoreError.

    LMDB reuses no page that is freed before `close`. One thread at a time may use it.
    """

    def __init__(self, shared: SharedEnvironment) -> None:
        self.damaged: dict[int, int] = {}
        """A sequence that could not be read, by channel ID."""
        self._shared = shared
        self._view: CommitReader | None = None

    def close(self) -> None:
        """End the read transaction, which writes to the lock file."""
        if self._view is not None:
            wait_until_thawed(self._view.environment.data_path)
            self._view = None

    @contextmanager
    def _reading(self) -> Iterator[CommitReader]:
        with self._shared.in_use() as environment, translate_errors(environment.data_path):
            self._view = self._view or CommitReader(environment)
            yield self._view

    def catalog(self) -> Tables:
        """Return the records of the channels and of the cluster."""
        keys = (layout.APPLIED_KEY, layout.CLUSTER_KEY, layout.FORMAT_KEY)
        return self._tables([(layout.CHANNELS, b""), *((layout.META, key) for key in keys)])

    def records(self) -> Tables:
        """Return all replicated records."""
        return self._tables([(name, b"") for name in layout.RECORD_DATABASES])

    def _tables(self, prefixes: Sequence[tuple[bytes, bytes]]) -> Tables:
        tables: Tables = {name: [] for name in layout.RECORD_DATABASES}
        with self._reading() as view:
            source = StoredRecords(view.environment, view.transaction)
            for name, prefix in prefixes:
                for key, record in source.items(name, prefix):
                    if _is_supplied(key, record, source.place):
                        tables[name].append((key, record))
        return tables

    def parts(self, ranges: Sequence[MissingRange], batch_bytes: int) -> Iterator[list[NumberedPart]]:
        """Yield all parts of `ranges` in batches. The store may close between two of them."""
        with self._reading() as view:
            source = batches(self._parts(view, [*ranges], batch_bytes), lambda part: len(part[1].data), batch_bytes)
        while True:
            with self._reading():
                batch = next(source, None)
            if batch is None:
                return
            yield batch

    def _parts(self, view: CommitReader, ranges: list[MissingRange], batch_bytes: int) -> Iterator[NumberedPart]:
        """Yield the parts roughly in the order of the file, where the blocks of different channels alternate."""
        first_seqs = [_first_seq(view, missing) for missing in ranges]

        def take(number: int, known: tuple[int, bytes] | None = None) -> NumberedPart:
            part = self._next_part(view, ranges[number], first_seqs[number], known)
            ranges[number] = ranges[number].after(part.length)
            return number, part

        tree, streams = view.messages, []
        for number, first_seq in enumerate(first_seqs):
            if not ranges[number].is_backward:
                if ranges[number].seqs.start < first_seq:
                    yield take(number)
                streams.append(zip(repeat(number), _nodes(tree, ranges[number]), strict=False))
        ordered = heapq.merge(*streams, key=lambda item: item[1].page)
        for batch in batches(ordered, lambda item: item[1].size, batch_bytes):
            values: dict[bytes, bytes] = {}
            with suppress(*IRREGULAR):
                values = tree.values(node for _, node in batch)
            for number, node in batch:
                known = None
                with suppress(*IRREGULAR):
                    known = view.checked_block(node, values.get(node.key, b""), ranges[number].seqs.start)
                if ranges[number].seqs:
                    yield take(number, known)
        for number in range(len(ranges)):  # those that are read backwards, or that the tree could not find
            while ranges[number].seqs:
                yield take(number)

    def _next_part(
        self, view: CommitReader, missing: MissingRange, first_seq: int, known: tuple[int, bytes] | None
    ) -> FetchedPart:
        seqs = missing.seqs
        (seq,) = missing.nearest(1)
        if seq < first_seq:
            return FetchedPart(PartKind.REMOVED, min(first_seq, seqs.stop) - seqs.start)
        try:
            block_seq, data = known or view.block_at(missing.channel_id, seq, is_only_user=True)
        except DamagedBlockError as error:
            self.damaged[missing.channel_id] = seq
            return FetchedPart(
                PartKind.DAMAGED, min(error.next_seq if error.next_seq > seq else seqs.stop, seqs.stop) - seq
            )
        common = range(max(block_seq, seqs.start), min(block_seq + block.count(data), seqs.stop))
        return FetchedPart(PartKind.BLOCK, len(common), block.cut(data, block_seq, common))


def batches[T](items: Iterable[T], size_of: Callable[[T], int], batch_bytes: int) -> Iterator[list[T]]:
    """Yield `items` in lists, each of which ends with the item that takes it to `batch_bytes`."""
    batch, size = [], 0
    for item in items:
        batch.append(item)
        size += ITEM_BYTES + size_of(item)
        if size >= batch_bytes:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _is_supplied(key: bytes, record: bytes, place: str) -> bool:
    """Return whether a member gets this record. Raises StoreError if it cannot use the store's records at all."""
    if key.startswith(layout.LOCAL_KEYS):
        return False
    try:
        content = records.unseal(key, record, place)
    except CorruptionError:
        if key.startswith(layout.LIMITS_KEY):  # the next leader replaces it
            return False
        raise
    if key == layout.FORMAT_KEY and records.is_incomplete(content):
        raise StoreError("its own store is incomplete")
    return True


def _first_seq(view: CommitReader, missing: MissingRange) -> int:
    """Return the sequence below which the wanted messages have been removed."""
    key = layout.ID_KEY.pack(missing.channel_id)
    record = view.transaction.get(key, db=view.environment.databases[layout.CHANNELS])
    if record is None:
        return missing.seqs.stop
    channel = records.decode_channel(missing.channel_id, records.unseal(key, bytes(record), view.environment.data_path))
    if missing.seqs.stop > channel.last_seq + 1:
        raise StoreError(f"it has not stored message {missing.seqs.stop - 1} of channel {channel.name}")
    return channel.first_seq


def _nodes(tree: Tree, missing: MissingRange) -> Iterator[Node]:
    end = layout.MESSAGE_KEY.pack(missing.channel_id, missing.seqs.stop)
    with suppress(*IRREGULAR):
        if missing.seqs:
            yield from takewhile(lambda node: node.key < end, tree.blocks(missing.channel_id, missing.seqs.start))
