"""Reads the records and messages that a cluster member copies from this store, all from one commit (O980)."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from store.entries import block
from store.errors import DamagedBlockError, StoreError
from store.lmdb import layout, records
from store.lmdb.environment import translate_errors
from store.lmdb.load import StoredRecords, Tables
from store.lmdb.pages import Node
from store.lmdb.snapshot import SharedEnvironment
from store.lmdb.tree import Tree
from store.lmdb.view import View
from store.machine.copying import Kind, Part, Want

SEEK_BYTES: Final = 8 * 1024
"""The extra cost of a block with its own pages. The journal's writes queue behind the reads of one request."""


class Supply:
    """The commit that is the newest when it is first read. The methods block, and raise StoreError.

    LMDB reuses no page that is freed while this object exists. One thread at a time may use it.
    """

    def __init__(self, shared: SharedEnvironment) -> None:
        self.damaged: dict[int, int] = {}
        """A sequence that could not be read, by channel ID."""
        self._shared = shared
        self._view: View | None = None

    @contextmanager
    def _reading(self) -> Iterator[View]:
        with self._shared.in_use() as environment, translate_errors(environment.data_path):
            self._view = self._view or View(environment)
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
                    content = records.unseal(key, record, source.place)
                    if key == layout.FORMAT_KEY and records.is_incomplete(content):
                        raise StoreError("its own store is incomplete")
                    if name != layout.META or not key.startswith(layout.LOCAL_KEYS):
                        tables[name].append((key, record))
        return tables

    def parts(self, wants: Sequence[Want], max_bytes: int) -> list[Part]:
        """Return the first parts of `wants` in order, until they reach `max_bytes`, and prefetch as much again."""
        parts = []
        with self._reading() as view:
            tree = Tree(view.environment, view.transaction)
            tree.prefetch(_nodes(tree, wants, 2 * max_bytes), 2 * max_bytes)
            for want in wants:
                rest, first_seq = want, _first_seq(view, want)
                while rest.seqs:
                    parts.append(part := self._next_part(view, rest, first_seq))
                    rest = rest.after(part.length)
                    max_bytes -= _cost(len(part.data))
                    if max_bytes <= 0:
                        return parts
        return parts

    def _next_part(self, view: View, want: Want, first_seq: int) -> Part:
        seqs, (seq,) = want.seqs, want.nearest(1)
        if seq < first_seq:
            return Part(Kind.REMOVED, min(first_seq, seqs.stop) - seqs.start)
        try:
            block_seq, data = view.block_at(want.channel_id, seq)
        except DamagedBlockError as error:
            self.damaged[want.channel_id] = seq
            return Part(Kind.DAMAGED, min(error.next_seq if error.next_seq > seq else seqs.stop, seqs.stop) - seq)
        common = range(max(block_seq, seqs.start), min(block_seq + block.count(data), seqs.stop))
        return Part(Kind.BLOCK, len(common), block.cut(data, block_seq, common))


def _first_seq(view: View, want: Want) -> int:
    """Return the sequence below which the wanted messages have been removed."""
    key = layout.ID_KEY.pack(want.channel_id)
    record = view.transaction.get(key, db=view.environment.databases[layout.CHANNELS])
    if record is None:
        return want.seqs.stop
    channel = records.decode_channel(want.channel_id, records.unseal(key, bytes(record), view.environment.data_path))
    if want.seqs.stop > channel.last_seq + 1:
        raise StoreError(f"it has not stored message {want.seqs.stop - 1} of channel {channel.name}")
    return channel.first_seq


def _nodes(tree: Tree, wants: Sequence[Want], max_bytes: int) -> Iterator[Node]:
    for want in wants:
        end = layout.MESSAGE_KEY.pack(want.channel_id, want.seqs.stop)
        for node in tree.blocks(want.channel_id, want.nearest(1).start):
            if node.key >= end:
                break
            yield node
            max_bytes -= _cost(node.size)
            if max_bytes <= 0:
                return


def _cost(size: int) -> int:
    return size + min(size + 512, SEEK_BYTES)
