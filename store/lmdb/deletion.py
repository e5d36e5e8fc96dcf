"""Deletes the blocks of deleted channels, and those that limits have removed, within the writer's transaction.

Both functions take the place below which each channel's blocks are dead, and return the keys that they have deleted.
A block whose damaged count reaches beyond that place is left for the healer, and does not protect the later ones.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from io import FileIO
from pathlib import Path
from typing import Final

import lmdb

from store.errors import CorruptionError
from store.files.system import open_file
from store.lmdb import layout, stored
from store.lmdb.environment import Environment
from store.lmdb.pages import Pages
from store.lmdb.placement import Place

SEQ_MAX: Final = (1 << 64) - 1


def delete_below(cursor: "lmdb.Cursor[memoryview]", ends: list[Place]) -> list[bytes]:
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
    transaction: "lmdb.Transaction[memoryview]",
    ends: list[Place],
    uncommitted: list[tuple[bytes, bytes | memoryview]],
) -> list[bytes]:
    """Leave the blocks whose first page is damaged. A cursor that touched one would fail the whole transaction."""
    deleted: list[bytes] = []
    path = environment.data_path
    with FileIO(open_file(Path(path), os.O_RDONLY)) as file:
        pages = Pages(file, path, environment.handle.stat()["psize"], transaction.id() - 1)
        for end in ends:
            deleted += _dead_keys(pages, end)
            deleted += [key for key, value in uncommitted if _is_dead(key, value, end)]
    for key in deleted:
        transaction.delete(key, db=environment.databases[layout.MESSAGES])
    return deleted


def _dead_keys(pages: Pages, end: Place) -> Iterator[bytes]:
    for node in pages.nodes(layout.MESSAGES, layout.MESSAGE_KEY.pack(end[0], 0)):
        if node.key >= layout.MESSAGE_KEY.pack(*end):
            return
        with suppress(CorruptionError):
            if _is_dead(node.key, pages.value(node), end):
                yield node.key


def _is_dead(key: bytes, value: bytes | memoryview, end: Place) -> bool:
    channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
    return bool(channel_id == end[0] and first_seq + stored.count(value) <= end[1])
