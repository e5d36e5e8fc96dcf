"""Reads blocks and their message sizes from one commit, and decides which of them are damaged.

A block is first read through `tree.py`, which touches no other part of the file. That result is accepted only
if its first message proves its place (`store.lmdb.placement`). LMDB's own cursor reads any other block, and any file
that the tree cannot read.
"""

from array import array
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

import lmdb

from store.constants import BLOCK_MAX_BYTES
from store.entries import block
from store.entries.message import timestamp_ns
from store.errors import CorruptionError, DamagedBlockError, StoreError
from store.lmdb import layout, placement, records, stored
from store.lmdb.environment import Environment, translate_errors
from store.lmdb.pages import HEADER_BYTES, Node
from store.lmdb.reading.tree import IRREGULAR, Tree
from store.machine.needs import NeededLengths
from store.machine.reading import search

FIRST_READ_BYTES: Final = 4096 - HEADER_BYTES
"""The part of a block that is in its first page. It holds the sizes of about 900 messages."""

CACHED_BLOCKS_MAX: Final = 256
"""The most blocks that are measured at a time for a caller that may not wait. They take about 5 ms."""

PROBE_MESSAGES: Final = 1000
"""The number of messages that count as unreadable if a damaged page hides where the next block begins."""


class CommitReader:
    """The newest commit of `environment`. Its read transaction ends with the last reference. Thread-safe.

    A cursor gets its own transaction, which may see a later commit. Threads cannot share one, and after a damaged page
    LMDB refuses the transaction's other reads. `Backend` and `SlowReader` document the methods that they declare.
    """

    def __init__(self, environment: Environment) -> None:
        self.transaction = environment.view()
        self.environment = environment
        self.messages = Tree(environment, self.transaction)
        self._channels = Tree(environment, self.transaction, layout.CHANNELS)
        self.names: dict[int, str] = {}
        """The channels' names by ID. A caller that knows one saves the lookup by adding it."""

    # ---- blocks

    def block_at(self, channel_id: int, seq: int, *, is_only_user: bool = False) -> tuple[int, bytes]:
        """Raise DamagedBlockError on failure. With `is_only_user`, the cursor tries this commit first."""
        if intact := self.intact_block(channel_id, seq, may_wait=True):
            return intact
        if is_only_user:
            with suppress(DamagedBlockError):
                return self._through_cursor(self.transaction, channel_id, seq)
        return self._through_cursor(self.environment.view(), channel_id, seq)

    def intact_block(self, channel_id: int, seq: int, *, may_wait: bool) -> tuple[int, bytes] | None:
        with suppress(*IRREGULAR):
            for node in self.messages.blocks(channel_id, seq, may_wait=may_wait):
                value = self.messages.value(node, node.size, may_wait=may_wait)
                if not may_wait and self.environment.may_have_compressed and self._is_slow_to_expand(value):
                    return None
                return self.checked_block(node, value, seq, may_wait=may_wait)
        return None

    def _is_slow_to_expand(self, value: bytes) -> bool:
        """Return whether a block is a large compressed message. Any other block expands in about 0.1 ms."""
        return stored.plain_bytes(value, len(value), self.environment.keyring) > max(len(value), BLOCK_MAX_BYTES)

    def checked_block(self, node: Node, value: bytes, seq: int, *, may_wait: bool = True) -> tuple[int, bytes]:
        """Verify and decrypt the `value` of a block that should contain `seq`. Raises one of `IRREGULAR`."""
        data = stored.from_stored(node.key, value, self.environment.keyring)
        return self._checked_first_seq(node, data, seq, may_wait=may_wait), data

    def prefetch(self, channel_id: int, seq: int, max_bytes: int) -> None:
        """Start reading the blocks that hold about `max_bytes` of messages from `seq` on."""
        ratio = self._compression_ratio(channel_id, seq, BLOCK_MAX_BYTES, may_wait=True)
        self.messages.prefetch(self.messages.blocks(channel_id, seq), round(max_bytes / ratio))

    def _compression_ratio(self, channel_id: int, seq: int, read_bytes: int, *, may_wait: bool) -> float:
        """Estimate the plain bytes per stored byte from `seq` on. The tree has only the stored sizes of blocks.

        This reads `read_bytes` of the first block. A caller passes as much as it will need, to save a disk operation.
        """
        if self.environment.may_have_compressed:
            with suppress(*IRREGULAR):
                for node in self.messages.blocks(channel_id, seq, may_wait=may_wait):
                    start = self.messages.value(node, read_bytes, may_wait=may_wait)
                    plain_bytes = stored.plain_bytes(start, node.size, self.environment.keyring)
                    return max(plain_bytes / max(node.size, 1), 1.0)
        return 1.0

    def blocks_from(self, channel_id: int, seq: int, max_bytes: int) -> list[tuple[int, bytes]]:
        self.prefetch(channel_id, seq, max_bytes)
        blocks = [self.block_at(channel_id, seq)]
        with suppress(StoreError):  # the stored blocks end here, or a later read reports the damage
            while (max_bytes := max_bytes - len(blocks[-1][1])) > 0:
                first_seq, data = blocks[-1]
                blocks.append(self.block_at(channel_id, first_seq + block.count(data)))
        return blocks

    def next_block(self, channel_id: int, seq: int) -> int:
        environment = self.environment
        with translate_errors(environment.data_path), environment.view() as transaction:
            cursor = transaction.cursor(environment.databases[layout.MESSAGES])
            key = bytes(cursor.key()) if cursor.set_range(layout.MESSAGE_KEY.pack(channel_id, seq + 1)) else b""
        found_channel_id, first_seq = layout.MESSAGE_KEY.unpack(key) if key else (0, 0)
        return first_seq if found_channel_id == channel_id else 0

    def first_at_or_after(self, channel_id: int, seqs: range, time_ns: int) -> tuple[int, bool]:
        first_seq, messages = 0, list[bytes]()
        unreadable: set[int] = set()

        def timestamp_from(seq: int) -> int:
            """Return the timestamp of the first readable message from `seq` on, or `time_ns` if there is none."""
            nonlocal first_seq, messages
            while seq in seqs and not 0 <= seq - first_seq < len(messages):
                try:
                    first_seq, data = self.block_at(channel_id, seq)
                except DamagedBlockError as error:
                    unreadable.add(seq)
                    seq = error.next_seq if error.next_seq > seq else seqs.stop
                else:
                    messages = block.split(data)
            return timestamp_ns(messages[seq - first_seq]) if seq in seqs else time_ns

        result = search(seqs, time_ns, timestamp_from)
        return result, result in unreadable

    # ---- sizes

    def lengths_at(self, channel_id: int, seq: int) -> tuple[int, Sequence[int]]:
        if lengths := self.intact_lengths(channel_id, NeededLengths(range(seq, seq + 1), 1, 0), may_wait=True):
            return seq, lengths
        self.prefetch(channel_id, seq, 1)
        first_seq, data = self._through_cursor(self.environment.view(), channel_id, seq, needs_payloads=False)
        return first_seq, block.lengths(data).tolist()

    def lengths(self, channel_id: int, need: NeededLengths) -> array[int]:
        """Return the message sizes that `need` asks for, or fewer if a block is damaged."""
        lengths = array(block.LENGTH_CODE)
        with suppress(DamagedBlockError):
            while not need.is_met:
                sizes: Sequence[int] = self.intact_lengths(channel_id, need, may_wait=True)
                if not sizes:
                    first_seq, sizes = self.lengths_at(channel_id, need.seqs.start)
                    sizes = sizes[need.seqs.start - first_seq :]
                lengths.extend(sizes)
                need = need.after(len(sizes), sum(sizes))
        return lengths

    def intact_lengths(self, channel_id: int, need: NeededLengths, *, may_wait: bool) -> array[int]:
        """Return the sizes of consecutive messages from the start of `need`. They may not be enough to meet it."""
        tree, keyring = self.messages, self.environment.keyring
        lengths = array(block.LENGTH_CODE)
        ratio = self._compression_ratio(channel_id, need.seqs.start, FIRST_READ_BYTES, may_wait=may_wait)
        nodes = _needed(tree.blocks(channel_id, need.seqs.start, may_wait=may_wait), need, ratio)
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

    # ---- checks

    def _checked_first_seq(self, node: Node, data: bytes, seq: int, *, may_wait: bool) -> int:
        """Raise CorruptionError unless the block that begins with `data` contains `seq` and names its channel."""
        channel_id, first_seq = layout.MESSAGE_KEY.unpack(node.key)
        if channel_id not in self.names:
            key = layout.ID_KEY.pack(channel_id)
            record = next(self._channels.nodes(key, may_wait=may_wait), node)
            content = records.unseal(key, record.data, self.environment.data_path)
            self.names[channel_id] = content[records.CHANNEL.size :].decode()
        if not first_seq <= seq < first_seq + block.count(data) or block.subject(data) != self.names[channel_id]:
            raise CorruptionError("block", f"message {seq} of channel {channel_id}", "other messages")
        return int(first_seq)

    def _through_cursor(
        self, transaction: lmdb.Transaction[memoryview], channel_id: int, seq: int, *, needs_payloads: bool = True
    ) -> tuple[int, bytes]:
        """Return the block that contains `seq`, after its first sequence, or raise DamagedBlockError.

        Without `needs_payloads`, the lengths in a plain block are validated by their sum instead of the checksum, so
        that limits can still remove a damaged message.
        """
        environment, databases = self.environment, self.environment.databases
        try:
            with translate_errors(environment.data_path), transaction.cursor(databases[layout.MESSAGES]) as cursor:
                key, data = map(bytes, placement.find(cursor, channel_id, seq))
                first_seq = _first_seq_of(key, channel_id)
                if needs_payloads or not block.has_valid_lengths(data):
                    data = stored.from_stored(key, data, environment.keyring)
                elif not _has_damaged_sequence(data, first_seq):
                    stored.check_sequence(key, data)
                _check_range(range(first_seq, first_seq + block.count(data)), seq)
                # The name is not verified, because a damaged one merely fails to confirm the block.
                record = transaction.get(layout.ID_KEY.pack(channel_id), db=databases[layout.CHANNELS]) or b""
                name = str(record[records.CHECKSUM.size + records.CHANNEL.size :], errors="replace")
                placement.check_place(cursor, data, name)
                return first_seq, data
        except CorruptionError as error:
            next_seq = seq + PROBE_MESSAGES
            with suppress(CorruptionError):
                next_seq = self.next_block(channel_id, seq)
            raise DamagedBlockError(f"channel {channel_id}, sequence {seq}", error, next_seq) from error


def _first_seq_of(key: bytes, channel_id: int) -> int:
    if not key.startswith(layout.ID_KEY.pack(channel_id)):
        raise CorruptionError("block", "a block", "none")
    return int(layout.MESSAGE_KEY.unpack(key)[1])


def _check_range(seqs: range, seq: int) -> None:
    if seq not in seqs:
        raise CorruptionError("block", "a block", f"a block with sequences {seqs.start} to {seqs.stop - 1}")


def _has_damaged_sequence(data: bytes, first_seq: int) -> bool:
    """Return whether a plain block disagrees with its key because the block is damaged, rather than the key."""
    try:
        if block.first_seq(data) != first_seq:
            block.verify(data)
    except CorruptionError:
        return True
    return False


def _needed(nodes: Iterator[Node], need: NeededLengths, compression_ratio: float) -> Iterator[Node]:
    """Yield the leading blocks that approximately meet `need`, as far as their keys and sizes show."""
    size = 0
    for node in nodes:
        _, first_seq = layout.MESSAGE_KEY.unpack(node.key)
        if first_seq > need.seqs.start and need.after(first_seq - need.seqs.start, size).is_met:
            return
        size += int(node.size * compression_ratio)
        yield node
