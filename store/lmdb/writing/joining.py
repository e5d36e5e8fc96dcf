"""Joins small blocks into large ones, which need fewer reads and waste less of their last page (O976).

A transaction adds little to a slow channel. It *extends* the last block while that is tiny, which costs a page or two.
Once the small blocks at the channel's end add up to a large one, it *joins* them, and they are not rewritten again.
These sizes are those before compression.

Blocks are joined only if they are intact, consecutive and name the same channel. A new checksum would hide damage.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

import lmdb

from store.constants import BLOCK_LARGE_BYTES, BLOCK_MAX_BYTES, BLOCK_SMALL_BYTES, REWRITE_MAX_BYTES
from store.entries import block
from store.errors import StoreError
from store.lmdb import layout, stored
from store.lmdb.compression import CompressionBackoff
from store.lmdb.environment import Environment
from store.lmdb.reading.tree import IRREGULAR, Tree
from store.lmdb.writing.allocation import PageSearch
from store.lmdb.writing.batch import Batch, Stored

UNJOINED_MAX_BYTES: Final = 4 * BLOCK_LARGE_BYTES
"""If joins are deferred until a channel has this much in small blocks, those are left to compaction."""


@dataclass(slots=True)
class SmallEnd:
    """The small blocks with which a channel ends. This only selects the blocks to read, so it may be outdated."""

    next_seq: int
    first_seq: int = 0
    size: int = 0
    newest_seq: int = 0
    """The first sequence of the last block."""
    newest_bytes: int = 0

    def add(self, first_seq: int, size: int) -> None:
        """Append a block, which replaces the last one if they begin with the same message."""
        if first_seq == self.newest_seq:
            self.size -= self.newest_bytes
        elif self.newest_bytes + size > BLOCK_MAX_BYTES or self.size >= UNJOINED_MAX_BYTES:
            self.size = 0
        if size >= BLOCK_LARGE_BYTES:
            self.size = size = 0
        elif not self.size:
            self.first_seq = first_seq
        self.size += size
        self.newest_seq, self.newest_bytes = first_seq, size

    def fills_block(self, new_bytes: int, first_bytes: int) -> bool:
        """Return whether to join these blocks with new ones of `new_bytes`, the first of which has `first_bytes`."""
        if self.size == self.newest_bytes and (
            new_bytes >= BLOCK_LARGE_BYTES or self.size + first_bytes > BLOCK_MAX_BYTES
        ):
            return False  # rewriting the remainder of each transaction would slow down a busy channel
        return self.size + new_bytes >= BLOCK_LARGE_BYTES


class BlockWriter:
    """Stores the new blocks of one transaction. `tree` is its previous commit, and `ends` is keyed by channel ID."""

    def __init__(
        self,
        cursor: lmdb.Cursor[memoryview],
        tree: Tree,
        environment: Environment,
        ends: dict[int, SmallEnd],
        search: PageSearch,
        *,
        backoff: CompressionBackoff,
    ) -> None:
        self.heads: list[tuple[bytes, bytes | memoryview]] = []
        """The key of each stored block, and the part of its value that has the message count."""
        self.joined_keys: list[bytes] = []
        """The deleted keys of the blocks that have become part of an earlier one."""
        self._cursor = cursor
        self._tree = tree
        self._environment = environment
        self._ends = ends
        self._search = search
        self._backoff = backoff

    def write(self, batch: Batch, *, may_read: bool, may_join: bool) -> None:
        """Store the blocks of `batch`. Without `may_read`, stored blocks are neither extended nor joined."""
        small_bytes = min(BLOCK_SMALL_BYTES, REWRITE_MAX_BYTES // max(len(batch.blocks), 1)) if may_read else 0

        # Channels with equal traffic fill their blocks together. The budget spreads those joins over transactions.
        budget = min(2 * batch.block_bytes, REWRITE_MAX_BYTES // 2) if may_read and may_join else 0

        for channel_id, new in batch.blocks.items():
            seq, first = new[0]
            end = self._ends.get(channel_id)
            if end is None or end.next_seq != seq:
                end = self._ends[channel_id] = SmallEnd(seq) if end else _find_end(self._tree, channel_id, seq)

            new_bytes = sum([len(data) for _, data in new])
            old: list[Stored] = []
            stays_small = self._search.needs_small_blocks or channel_id in batch.short_channels
            if budget > 0 and not stays_small and end.fills_block(new_bytes, len(first)):
                budget -= end.size
                self._tree.prefetch(self._tree.blocks(channel_id, end.first_seq), end.size)
                old = self._read(channel_id, end.first_seq, new[0])
                end = self._ends[channel_id] = SmallEnd(seq)
            elif new_bytes < small_bytes and 0 < end.newest_bytes < small_bytes:
                old = self._read(channel_id, end.newest_seq, new[0])
            self._store(channel_id, old + new, end)

        for channel_id in batch.deleted_channels:
            self._ends.pop(channel_id, None)
            self._backoff.forget(channel_id)

    def _read(self, channel_id: int, from_seq: int, following: Stored) -> list[Stored]:
        """Return those of the stored blocks from `from_seq` on that can be joined with the new block `following`."""
        cursor, blocks = self._cursor, list[Stored]()
        end_key = layout.MESSAGE_KEY.pack(channel_id, following[0])
        has_block = cursor.set_range(layout.MESSAGE_KEY.pack(channel_id, from_seq))
        while has_block and (key := bytes(cursor.key())) < end_key:
            current = _joinable(key, cursor.value(), self._environment)
            if current is None or (blocks and not _precedes(blocks[-1], current)):
                blocks.clear()
            if current is not None:
                blocks.append(current)
                if _precedes(current, following):
                    return blocks
            has_block = cursor.next()
        return []

    def _store(self, channel_id: int, blocks: list[Stored], end: SmallEnd) -> None:
        """Merge and store `blocks`. Those before `end.next_seq` are already stored."""
        cursor, pack, max_bytes = self._cursor, layout.MESSAGE_KEY.pack, self._search.block_max_bytes
        for start, run in block.runs([data for _, data in blocks], max_bytes):
            seq = blocks[start][0]
            if seq < end.next_seq:
                if len(run) == 1:
                    continue  # a stored block that gains nothing stays as it is
                # The merged block overwrites the run's first one. The others would overlap it.
                for joined_seq, _ in blocks[start + 1 : start + len(run)]:
                    if joined_seq < end.next_seq and cursor.set_key(key := pack(channel_id, joined_seq)):
                        cursor.delete()
                        self.joined_keys.append(key)

            key = pack(channel_id, seq)
            merged = run[0] if len(run) == 1 else block.merge(run)
            value = self._to_stored(channel_id, key, merged)
            self._search.put(cursor, key, value)
            self.heads.append((key, value[: stored.HEAD.size]))
            end.add(seq, len(merged))
        end.next_seq = blocks[-1][0] + block.count(blocks[-1][1])

    def _to_stored(self, channel_id: int, key: bytes, data: bytes | memoryview) -> bytes | memoryview:
        keyring = self._environment.keyring
        if not self._environment.is_compressing:
            return stored.to_stored(key, data, keyring)

        value = stored.to_stored(key, data, keyring, may_compress=self._backoff.should_try(channel_id, len(data)))
        self._backoff.record(channel_id, len(data), len(value))
        return value


def _find_end(tree: Tree, channel_id: int, next_seq: int) -> SmallEnd:
    """Find the small blocks before `next_seq` after a start. A cursor would read each block to learn its size.

    A large block that is compressed can pass for a small one here. The next join then reads it, and leaves it alone.
    """
    end = SmallEnd(next_seq, first_seq=next_seq)
    with suppress(*IRREGULAR):
        while end.size < BLOCK_LARGE_BYTES and (node := next(tree.blocks(channel_id, end.first_seq - 1), None)):
            _, seq = layout.MESSAGE_KEY.unpack(node.key)
            if seq >= end.first_seq or node.size >= BLOCK_LARGE_BYTES:
                break
            if not end.size:
                end.newest_seq = seq
                end.newest_bytes = node.size
            end.first_seq = seq
            end.size += node.size
    return end


class JoinedRecord(NamedTuple):
    """A record that takes the place of `parts` consecutive ones, and has the key of the first."""

    key: bytes
    value: bytes | memoryview
    parts: int = 1


def join_records(records: Iterable[JoinedRecord], environment: Environment) -> Iterator[JoinedRecord]:
    """Yield the ordered blocks in `records` with the small ones joined, and all others exactly as they are stored."""
    run: list[tuple[JoinedRecord, Stored]] = []
    size = 0

    def joined() -> JoinedRecord:
        first, _ = run[0]
        if len(run) == 1:
            return first
        data = block.merge([data for _, (_, data) in run])
        return JoinedRecord(first.key, environment.to_stored(first.key, data), len(run))

    for record in records:
        current = _joinable(record.key, record.value, environment)
        if run and not (
            current is not None
            and size + len(current[1]) <= BLOCK_MAX_BYTES
            and run[0][0].key.startswith(record.key[: layout.ID_KEY.size])
            and _precedes(run[-1][1], current)
        ):
            yield joined()
            run, size = [], 0
        if current is None:
            yield record
        else:
            run.append((record, current))
            size += len(current[1])
    if run:
        yield joined()


def _joinable(key: bytes, value: bytes | memoryview, environment: Environment) -> Stored | None:
    """Return the plain block, or None if it is large or damaged, or would lose its encryption or compression."""
    keyring = environment.keyring
    would_decrypt = keyring is not None and not keyring.is_sealing and value[:4] == stored.SEALED
    if len(value) >= BLOCK_LARGE_BYTES or would_decrypt:
        return None

    with suppress(StoreError):
        if environment.may_have_compressed and stored.is_compressed(value, keyring):
            is_large = stored.plain_bytes(value, len(value), keyring) >= BLOCK_LARGE_BYTES
            if is_large or not environment.is_compressing:
                return None
        return int.from_bytes(key[layout.ID_KEY.size :]), stored.from_stored(key, bytes(value), keyring)
    return None


def _precedes(earlier: Stored, later: Stored) -> bool:
    if earlier[0] + block.count(earlier[1]) != later[0]:
        return False
    name = block.subject(earlier[1])  # a placeholder has none, and a block under a damaged key has another channel's
    return bool(name) and name == block.subject(later[1])
