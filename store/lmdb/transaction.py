"""Writes one batch in one LMDB transaction.

The transaction deletes blocks that limits have removed, updates the records, and stores the new blocks, merging small
adjacent ones.
"""

import errno
import logging
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeAlias

import lmdb

from store.constants import BLOCK_SMALL_BYTES, REWRITE_MAX_BYTES
from store.encryption.keyring import Keyring
from store.entries import block
from store.errors import CorruptionError
from store.lmdb import layout, placement, stored
from store.lmdb.batch import REMOVED, Batch, Stored
from store.lmdb.environment import Environment, translate_errors

if TYPE_CHECKING:
    from store.lmdb.archiver import Archiver

logger = logging.getLogger(__name__)

SEQ_MAX = (1 << 64) - 1

NEARLY_FULL_BYTES = 1024 * 1024
"""Free bytes below which an LMDB error is reported as a full disk.

The threshold is above 0 because ext4 cuts writes short while it still reports some free blocks.
"""

Floors: TypeAlias = dict[int, int]
"""The sequence below which a damaged page prevents the deletion of a channel's removed blocks, by channel ID."""


class _UndeletableError(lmdb.CorruptedError):
    """A deletion has failed the transaction, and has raised its channel's floor."""


def write(
    environment: Environment, batch: Batch, archiver: "Archiver | None" = None, floors: Floors | None = None
) -> list[bytes]:
    """Write and commit `batch`, and return the keys of the blocks that were stored or deleted.

    The commit is fsynced unless the LMDB environment was opened without fsync. With an archiver, blocks that limits
    have removed are kept until their messages are archived. Raises lmdb.Error, or OSError if the disk is full.
    """
    floors = {} if floors is None else floors
    while True:
        try:
            return _write(environment, batch, archiver, floors)
        except lmdb.Error as error:
            if isinstance(error, _UndeletableError) and archiver is None:  # archiving cannot be repeated
                logger.warning("leaving some removed messages in the store, because a page is damaged")
            elif environment.disk_free_bytes() < NEARLY_FULL_BYTES:  # LMDB reports that as a generic I/O error
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)) from error
            else:
                raise


def _write(environment: Environment, batch: Batch, archiver: "Archiver | None", floors: Floors) -> list[bytes]:
    databases = environment.databases
    # Clear stale readers, such as a killed backup, which would block page reuse forever.
    environment.handle.reader_check()
    with environment.handle.begin(write=True, buffers=True) as transaction:
        messages = transaction.cursor(databases[layout.MESSAGES])
        deleted = _delete_dead(messages, batch, batch.first_seqs, floors) if archiver is None else []
        for name, items in batch.records.items():
            for key, record in items:
                if record == REMOVED:
                    transaction.delete(key, db=databases[name])
                else:
                    transaction.put(key, record, db=databases[name])
        values: list[tuple[bytes, bytes | memoryview]] = []
        small_bytes = min(BLOCK_SMALL_BYTES, REWRITE_MAX_BYTES // max(len(batch.blocks), 1))
        for channel_id, new in batch.blocks.items():
            blocks = new
            if sum([len(data) for _, data in new]) < small_bytes:
                blocks = _small_predecessor(messages, channel_id, new[0], small_bytes, environment.keyring) + new
            for start, run in block.runs([data for _, data in blocks]):
                key = layout.MESSAGE_KEY.pack(channel_id, blocks[start][0])
                data = run[0] if len(run) == 1 else block.merge(run)
                values.append((key, stored.to_stored(key, data, environment.keyring)))
        messages.putmulti(values)
        if archiver is not None:
            meta, keyring = databases[layout.META], environment.keyring
            first_seqs = archiver.archive(transaction, meta, messages, batch.ends, keyring)
            deleted = _delete_dead(messages, batch, first_seqs, floors)
    return deleted + [key for key, _ in values]


def _delete_dead(
    cursor: "lmdb.Cursor[memoryview]", batch: Batch, first_seqs: list[tuple[int, int]], floors: Floors
) -> list[bytes]:
    """Delete the blocks of deleted channels, and those that limits have removed. Return their keys.

    `first_seqs` holds (channel ID, first sequence to keep) pairs.
    """
    deleted: list[bytes] = []
    for channel_id, first_seq in [(number, SEQ_MAX) for number in batch.deleted_channels] + first_seqs:
        floor = floors.get(channel_id, 0)
        try:
            if floor < first_seq:
                deleted += _delete_between(cursor, channel_id, floor, first_seq)
        except (lmdb.CorruptedError, lmdb.PageNotFoundError) as error:
            floors[channel_id] = first_seq
            raise _UndeletableError(str(error)) from error
    return deleted


def _delete_between(cursor: "lmdb.Cursor[memoryview]", channel_id: int, floor: int, first_seq: int) -> list[bytes]:
    """Delete the channel's blocks from `floor` on that end before `first_seq`. Return their keys.

    A block whose damaged count reaches beyond `first_seq` is left for the healer, and does not protect the later ones.
    """
    deleted = []
    end = layout.MESSAGE_KEY.pack(channel_id, first_seq)
    key = bytes(cursor.key()) if cursor.set_range(layout.MESSAGE_KEY.pack(channel_id, floor)) else b""
    while key and key < end:
        found_channel_id, block_first_seq = layout.MESSAGE_KEY.unpack(key)
        if found_channel_id == channel_id and block_first_seq + stored.count(cursor.value()) <= first_seq:
            cursor.delete()
            deleted.append(key)
        else:
            cursor.next()
        key = bytes(cursor.key())
    return deleted


def _small_predecessor(
    cursor: "lmdb.Cursor[memoryview]", channel_id: int, following: Stored, small_bytes: int, keyring: Keyring | None
) -> list[Stored]:
    """Return the stored block just before `following` if it is small, intact and can be merged, else an empty list."""
    first_seq, new = following
    if not (cursor.prev() if cursor.set_range(layout.MESSAGE_KEY.pack(channel_id, first_seq)) else cursor.last()):
        return []
    key = bytes(cursor.key())
    found_channel_id, previous_first_seq = layout.MESSAGE_KEY.unpack(key)
    if found_channel_id != channel_id or len(value := cursor.value()) >= small_bytes:
        return []
    try:
        data = stored.from_stored(key, bytes(value), keyring)
    except CorruptionError:
        return []  # leave the damaged block unchanged, so that reading it reports the damage
    is_followed = previous_first_seq + block.count(data) == first_seq
    name = block.subject(data)  # a placeholder has none, and a block under a damaged key has another channel's
    return [(previous_first_seq, data)] if is_followed and name and name == block.subject(new) else []


@dataclass(frozen=True, slots=True)
class Patch:
    """Verified `blocks` from another node, which replace a channel's stored blocks that begin in `seqs`."""

    channel_id: int
    seqs: range
    blocks: list[tuple[int, bytes]]
    done: Callable[[bool], object]
    """Called on any thread with whether the store was changed."""


def write_patch(environment: Environment, patch: Patch) -> list[bytes]:
    """Commit `patch`, and return the keys that were deleted or stored. A damaged tree may refuse it."""
    channel_id, seqs, keys = patch.channel_id, patch.seqs, []
    low, high = (layout.MESSAGE_KEY.pack(channel_id, seq) for seq in (seqs.start, seqs.stop))
    try:
        with translate_errors(environment.data_path), environment.handle.begin(write=True) as transaction:
            cursor = transaction.cursor(environment.databases[layout.MESSAGES])
            # A wrong key, or a merge since the damage was found, can put a bound inside an intact block.
            if _splits_block(cursor, channel_id, seqs.start) or _splits_block(cursor, channel_id, seqs.stop):
                return []
            while cursor.set_range(low) and low <= cursor.key() < high:
                keys.append(cursor.key())
                cursor.delete()
            if transaction.get(layout.ID_KEY.pack(channel_id), db=environment.databases[layout.CHANNELS]) is not None:
                for seq, data in patch.blocks:
                    keys.append(key := layout.MESSAGE_KEY.pack(channel_id, seq))
                    cursor.put(key, stored.to_stored(key, data, environment.keyring))
    except CorruptionError as error:
        logger.warning("cannot replace damaged messages: %s", error)
        return []
    return keys


def _splits_block(cursor: "lmdb.Cursor[bytes]", channel_id: int, seq: int) -> bool:
    key, value = placement.find(cursor, channel_id, seq)
    found_id, first_seq = layout.MESSAGE_KEY.unpack(key) if key else (0, 0)
    return found_id == channel_id and first_seq < seq < first_seq + stored.count(value) and placement.is_intact(cursor)
