"""Writes the blocks that an incomplete store has copied from the leader, within the writer's transaction.

Copied blocks are not merged, so they fit the free pages of the blocks that they displace, as they did on the leader.
"""

from collections.abc import Iterable
from contextlib import suppress

import lmdb

from store.entries import block
from store.errors import CorruptionError
from store.lmdb import layout, placement, stored
from store.lmdb.environment import Environment
from store.machine.state import Splice


def write_splices(cursor: lmdb.Cursor[memoryview], splices: Iterable[Splice], environment: Environment) -> list[bytes]:
    """Return the keys that were stored or deleted."""
    keys = []
    for channel_id, seqs, data in splices:
        if data:
            keys.append(_put(cursor, channel_id, seqs.start, data, environment))
        else:
            keys += _clear(cursor, channel_id, seqs, environment)
    return keys


def _put(cursor: lmdb.Cursor[memoryview], channel_id: int, seq: int, data: bytes, environment: Environment) -> bytes:
    key = layout.MESSAGE_KEY.pack(channel_id, seq)
    cursor.put(key, environment.to_stored(key, data))
    return key


def _clear(cursor: lmdb.Cursor[memoryview], channel_id: int, seqs: range, environment: Environment) -> list[bytes]:
    """Delete the messages `seqs`. Each node has its own block boundaries, so a block can extend beyond either end."""
    keys: list[bytes] = []
    while True:
        key, value = map(bytes, placement.find(cursor, channel_id, seqs[-1]))
        if not key or placement.span(key, value).end <= (channel_id, seqs.start):
            return keys
        cursor.delete()
        keys.append(key)
        _, first_seq = layout.MESSAGE_KEY.unpack(key)
        with suppress(CorruptionError):  # the rest of a damaged block is then missing, and is repaired in the same way
            data = stored.from_stored(key, value, environment.keyring)
            for kept in (range(first_seq, seqs.start), range(seqs.stop, first_seq + block.count(data))):
                if kept:
                    rest = block.cut(data, first_seq, kept)
                    keys.append(_put(cursor, channel_id, kept.start, rest, environment))
