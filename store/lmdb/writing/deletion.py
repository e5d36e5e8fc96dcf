"""Deletes the blocks of deleted channels, and those that limits have removed, within the writer's transaction.

The functions take the place below which each channel's blocks are dead, and return the keys that they have deleted.
A block whose damaged count reaches beyond that place is left for the healer, and does not protect the later ones.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from io import FileIO
from itertools import takewhile
from pathlib import Path
from typing import Final

import lmdb

from store.errors import CorruptionError
from store.files.system import open_file
from store.lmdb import layout, stored
from store.lmdb.environment import Environment
from store.lmdb.pages import CommitPages
from store.lmdb.placement import Place
from store.lmdb.reading.tree import IRREGULAR, Tree

SEQ_MAX: Final = (1 << 64) - 1

STEP_BLOCKS: Final = 1024
"""The number of blocks that a transaction deletes, beyond those that its new messages displace."""


class Deletions:
    """The channels that may have dead blocks. Only the writer thread changes it while a transaction is written.

    LMDB reads the first page of each block that it deletes. Emptying a large channel in one transaction would keep new
    messages waiting, so the rest is left to later ones. All releases accept blocks below a channel's first sequence.
    """

    def __init__(self) -> None:
        self.is_behind = False
        """Whether the last transaction has left work."""
        self.first_seqs: dict[int, int] = {}
        """The sequence below which blocks remain to be deleted, by channel ID."""

    def add(self, ends: Iterable[Place]) -> None:
        self.first_seqs.update(ends)

    def step(self, tree: Tree, cursor: lmdb.Cursor[memoryview], budget: int) -> tuple[list[bytes], list[int]]:
        """Delete up to `budget` blocks. Return their keys, and the IDs of the finished channels."""
        deleted: list[bytes] = []
        finished: list[int] = []
        for end in self.first_seqs.items():
            keys = [] if _is_in_oldest_block(cursor, end) else _delete_unread(tree, cursor, end, budget)
            deleted += keys
            if len(keys) < budget:
                finished.append(end[0])
            budget -= len(keys) + 1
            if budget <= 0:
                break
        return deleted, finished

    def forget(self, channel_ids: list[int]) -> None:
        for channel_id in channel_ids:
            self.first_seqs.pop(channel_id, None)
        self.is_behind = bool(self.first_seqs)


def _is_in_oldest_block(cursor: lmdb.Cursor[memoryview], end: Place) -> bool:
    """Return whether the channel's second block begins after `end`. That is the usual case, and cheap to find."""
    pack = layout.MESSAGE_KEY.pack
    has_second = cursor.set_range(pack(end[0], 0)) and cursor.next()
    return has_second and pack(*end) < bytes(cursor.key()) <= pack(end[0], SEQ_MAX)


def delete_channels(tree: Tree, cursor: lmdb.Cursor[memoryview], ends: list[Place]) -> list[bytes]:
    """Delete all blocks of deleted channels at once. A repair would recreate a channel from any that remained."""
    return [key for end in ends for key in _delete_unread(tree, cursor, end)]


def _delete_unread(tree: Tree, cursor: lmdb.Cursor[memoryview], end: Place, most: int | None = None) -> list[bytes]:
    """Delete up to `most` of the dead blocks in `tree`, and read only their first pages if they are intact."""
    deleted: list[bytes] = []
    end_key = layout.MESSAGE_KEY.pack(*end)
    with suppress(*IRREGULAR):
        for node in tree.with_first_pages(takewhile(lambda one: one.key < end_key, tree.blocks(end[0], 0))):
            if len(deleted) == most:
                return deleted
            if _is_dead(node.key, tree.value(node, stored.HEAD.size), end):
                if not cursor.set_key(node.key):
                    break
                cursor.delete()
                deleted.append(node.key)
        else:
            return deleted

    # The tree is unreadable or disagrees with the transaction, so LMDB's cursor deletes the rest, without a limit.
    return deleted + delete_below(cursor, [end])


def delete_below(cursor: lmdb.Cursor[memoryview], ends: list[Place]) -> list[bytes]:
    deleted = []
    for end in ends:
        end_key = layout.MESSAGE_KEY.pack(*end)
        key = bytes(cursor.key()) if cursor.set_range(layout.MESSAGE_KEY.pack(end[0], 0)) else b""
        while key and key < end_key:
            if _is_dead(key, cursor.value(), end):
                cursor.delete()
                deleted.append(key)
            else:
                cursor.next()
            key = bytes(cursor.key())
    return deleted


def delete_around_damage(
    environment: Environment,
    transaction: lmdb.Transaction[memoryview],
    ends: list[Place],
    uncommitted: list[tuple[bytes, bytes | memoryview]],
) -> list[bytes]:
    """Delete the dead blocks, except those whose first page is damaged.

    A cursor that touched such a page would fail the whole transaction, so the keys are read from the previous commit on
    disk. `uncommitted` has the blocks that this transaction has added since.
    """
    deleted: list[bytes] = []
    path = environment.data_path
    with FileIO(open_file(Path(path), os.O_RDONLY)) as file:
        pages = CommitPages(file, path, environment.handle.stat()["psize"], transaction.id() - 1)
        for end in ends:
            deleted += _dead_keys(pages, end)
            deleted += [key for key, value in uncommitted if _is_dead(key, value, end)]
    for key in deleted:
        transaction.delete(key, db=environment.databases[layout.MESSAGES])
    return deleted


def _dead_keys(pages: CommitPages, end: Place) -> Iterator[bytes]:
    for node in pages.nodes(layout.MESSAGES, layout.MESSAGE_KEY.pack(end[0], 0)):
        if node.key >= layout.MESSAGE_KEY.pack(*end):
            return
        with suppress(CorruptionError):
            if _is_dead(node.key, pages.value(node), end):
                yield node.key


def _is_dead(key: bytes, value: bytes | memoryview, end: Place) -> bool:
    channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
    return bool(channel_id == end[0] and first_seq + stored.count(value) <= end[1])
