"""Reads intact blocks and their message sizes from one commit, and reads no other part of the file.

A view accepts only a block whose first message proves its place (`store.lmdb.placement`). Any other block, and any file
that `store.lmdb.tree` cannot read, is left to `LmdbReader`.
"""

from array import array
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from store.entries import block
from store.errors import CorruptionError, DamagedBlockError
from store.lmdb import layout, records, stored
from store.lmdb.environment import Environment
from store.lmdb.pages import HEADER_BYTES, Node
from store.lmdb.reader import LmdbReader
from store.lmdb.tree import IRREGULAR, Tree
from store.machine.needs import Need

FIRST_READ_BYTES: Final = 4096 - HEADER_BYTES
"""The part of a block that is in its first page. It holds the sizes of about 900 messages."""

CACHED_BLOCKS_MAX: Final = 256
"""The most blocks that are measured at a time for a caller that may not wait. They take about 5 ms."""


class View:
    """The newest commit of `environment`. Its read transaction ends with the last reference. Thread-safe."""

    def __init__(self, environment: Environment) -> None:
        self.transaction = environment.view()
        self.environment = environment
        self._messages = Tree(environment, self.transaction)
        self._channels = Tree(environment, self.transaction, layout.CHANNELS)
        self._names: dict[int, str] = {}

    def block_at(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        """Return the block that contains `seq`, after its first sequence. Raises DamagedBlockError."""
        found = self.intact_block(channel_id, seq, may_wait=True)
        return found or LmdbReader(self.environment).block_at(channel_id, seq)

    def intact_block(self, channel_id: int, seq: int, *, may_wait: bool) -> tuple[int, bytes] | None:
        with suppress(*IRREGULAR):
            for node in self._messages.blocks(channel_id, seq, may_wait=may_wait):
                value = self._messages.value(node, node.size, may_wait=may_wait)
                return self.checked_block(node, value, seq, may_wait=may_wait)
        return None

    def checked_block(self, node: Node, value: bytes, seq: int, *, may_wait: bool = True) -> tuple[int, bytes]:
        """Verify and decrypt the `value` of a block that should contain `seq`. Raises one of `IRREGULAR`."""
        data = stored.from_stored(node.key, value, self.environment.keyring)
        return self._checked_first_seq(node, data, seq, may_wait=may_wait), data

    def prefetch(self, channel_id: int, seq: int, max_bytes: int) -> None:
        self._messages.prefetch(self._messages.blocks(channel_id, seq), max_bytes)

    def lengths_at(self, channel_id: int, seq: int) -> tuple[int, Sequence[int]]:
        """Return the first sequence and the sizes of some messages that include `seq`. Raises DamagedBlockError."""
        lengths = self.intact_lengths(channel_id, Need(range(seq, seq + 1), 1, 0), may_wait=True)
        return (seq, lengths) if lengths else LmdbReader(self.environment).lengths_at(channel_id, seq)

    def lengths(self, channel_id: int, need: Need) -> "array[int]":
        """Return the message sizes that `need` asks for, or fewer if a block is damaged."""
        lengths = array(block.LENGTH_CODE)
        with suppress(DamagedBlockError):
            while not need.is_met:
                found: Sequence[int] = self.intact_lengths(channel_id, need, may_wait=True)
                if not found:
                    self.prefetch(channel_id, need.seqs.start, 1)
                    first_seq, found = LmdbReader(self.environment).lengths_at(channel_id, need.seqs.start)
                    found = found[need.seqs.start - first_seq :]
                lengths.extend(found)
                need = need.after(len(found), sum(found))
        return lengths

    def intact_lengths(self, channel_id: int, need: Need, *, may_wait: bool) -> "array[int]":
        """Return the sizes of consecutive messages from the start of `need`. They may not be enough to meet it."""
        tree, keyring = self._messages, self.environment.keyring
        lengths = array(block.LENGTH_CODE)
        nodes = _needed(tree.blocks(channel_id, need.seqs.start, may_wait=may_wait), need)
        with suppress(*IRREGULAR):
            for node in (
                tree.with_first_pages(nodes, with_regions=True) if may_wait else islice(nodes, CACHED_BLOCKS_MAX)
            ):
                start = tree.value(node, FIRST_READ_BYTES, may_wait=may_wait)
                size = stored.start_bytes(start)
                if size > FIRST_READ_BYTES:
                    start = tree.value(node, size, may_wait=may_wait)
                data = stored.checked_start(node.key, start[:size], node.size, keyring)
                seq = need.seqs.start + len(lengths)
                first_seq = self._checked_first_seq(node, data, seq, may_wait=may_wait)
                lengths.frombytes(block.lengths(data)[seq - first_seq :].tobytes())
        return lengths

    def _checked_first_seq(self, node: Node, data: bytes, seq: int, *, may_wait: bool) -> int:
        """Raise CorruptionError unless the block that begins with `data` contains `seq` and names its channel."""
        channel_id, first_seq = layout.MESSAGE_KEY.unpack(node.key)
        if channel_id not in self._names:
            key = layout.ID_KEY.pack(channel_id)
            record = next(self._channels.nodes(key, may_wait=may_wait), node)
            content = records.unseal(key, record.data, self.environment.data_path)
            self._names[channel_id] = content[records.CHANNEL.size :].decode()
        if not first_seq <= seq < first_seq + block.count(data) or block.subject(data) != self._names[channel_id]:
            raise CorruptionError("block", f"message {seq} of channel {channel_id}", "other messages")
        return int(first_seq)


def _needed(nodes: Iterator[Node], need: Need) -> Iterator[Node]:
    """Yield the leading blocks that approximately meet `need`, as far as their keys and sizes show."""
    size = 0
    for node in nodes:
        _, first_seq = layout.MESSAGE_KEY.unpack(node.key)
        if first_seq > need.seqs.start and need.after(first_seq - need.seqs.start, size).is_met:
            return
        size += node.size
        yield node
