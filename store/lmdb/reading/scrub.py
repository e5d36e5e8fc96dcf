"""Verifies the data file of a running store in short steps, each with its own read transaction (O910).

A step compares only records of one commit with each other, so writes between steps cause no false alarm. A position is
a key, which stays meaningful when compaction or a snapshot replaces the file.
"""

import errno
import os
from dataclasses import dataclass
from io import FileIO
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import lmdb

from store.errors import CorruptionError, StoreError
from store.files.system import open_file, set_direct
from store.files.volume import wait_until_thawed
from store.lmdb import layout, placement, records, stored
from store.lmdb.environment import Environment, translate_errors
from store.lmdb.pages import FREE_LIST, CommitPages
from store.lmdb.reading.structure import check_structure
from store.machine.state import Channel

STEP_BYTES: Final = 1024 * 1024
STEP_RECORDS: Final = 256

SMALL_BYTES: Final = 64 * 1024 * 1024
"""The size of a file up to which a pass checks the page accounting, which cannot be divided into steps."""

_TREES: Final = (*layout.DATABASES, FREE_LIST)
ACCOUNTING: Final = len(_TREES)
"""The last stage of a pass, which checks LMDB's counters, and that every page is either free or used once."""

_DAMAGE_CODES: Final = (errno.EIO, errno.ENOENT, errno.EBADMSG)


class ScrubPosition(NamedTuple):
    """The place at which a step begins: a database, or `ACCOUNTING`, and a key in it."""

    stage: int = 0
    key: bytes = b""
    last_seq: int = 0
    """The end of the key's channel when the pass reached it, or 0. The pass stops there, or it might never catch up."""

    @classmethod
    def of_message(cls, channel_id: int, seq: int, last_seq: int = 0) -> ScrubPosition:
        return cls(_TREES.index(layout.MESSAGES), layout.MESSAGE_KEY.pack(channel_id, seq), last_seq)


@dataclass(frozen=True, slots=True)
class Damage:
    """Damage that a step from `position` finds again. Unless `seqs` is empty, replacing those messages repairs it."""

    position: ScrubPosition
    text: str
    channel_id: int = 0
    seqs: range = range(0)
    is_bad_page: bool = False
    """Whether the block's first page is damaged. LMDB cannot replace it then, until the file has been compacted."""


class ScrubStep(NamedTuple):
    """The result of a step, which ends at the first damage. A pass is over when `following` is beyond `ACCOUNTING`."""

    following: ScrubPosition
    damage: Damage | None = None
    read_bytes: int = 0
    reads: int = 0


def scrub_step(environment: Environment, position: ScrubPosition) -> ScrubStep:
    """Verify the next records. Blocks, and raises StoreError or OSError."""
    path, next_stage = environment.data_path, ScrubPosition(position.stage + 1)
    try:
        with translate_errors(path), FileIO(open_file(Path(path), os.O_RDONLY)) as file, environment.view() as view:
            try:
                if position.stage == ACCOUNTING:
                    _check_accounting(Path(path))
                    return ScrubStep(next_stage)
                set_direct(file.fileno(), is_direct=environment.fence.allows_direct_io)
                pages = CommitPages(file, path, environment.handle.stat()["psize"], view.id())
                check = _check_blocks if _TREES[position.stage] == layout.MESSAGES else _check_records
                return check(environment, pages, position)._replace(read_bytes=pages.read_bytes, reads=pages.reads)
            finally:
                wait_until_thawed(path)  # ending a view writes to the lock file
    except StoreError as error:
        # No other process writes to the file, so only a damaged meta page can claim that it has outgrown the map.
        if not (isinstance(error, CorruptionError) or isinstance(error.__cause__, lmdb.MapResizedError)):
            raise
        return ScrubStep(next_stage, Damage(position, str(error)))
    except OSError as error:
        if error.errno not in _DAMAGE_CODES:
            raise
        return ScrubStep(next_stage, Damage(position, f"{path} cannot be read: {error.strerror}"))


def _check_accounting(path: Path) -> None:
    if path.stat().st_size <= SMALL_BYTES:
        try:
            check_structure(path, is_required=True)
        except CorruptionError as error:
            if isinstance(error.__cause__, OSError):  # for example, the process is out of file descriptors
                raise error.__cause__ from None
            raise


def _check_records(environment: Environment, pages: CommitPages, position: ScrubPosition) -> ScrubStep:
    name = _TREES[position.stage]
    for count, node in enumerate(pages.nodes(name, position.key)):
        if node.key > position.key and (count >= STEP_RECORDS or pages.read_bytes >= STEP_BYTES):
            return ScrubStep(ScrubPosition(position.stage, node.key))
        if name != FREE_LIST:
            records.unseal(node.key, pages.value(node), environment.data_path)
    return ScrubStep(ScrubPosition(position.stage + 1))


def _check_blocks(environment: Environment, pages: CommitPages, position: ScrubPosition) -> ScrubStep:
    """Verify blocks, and that they hold each message that the channels' records promise exactly once."""
    path = environment.data_path
    start = layout.MESSAGE_KEY.unpack(position.key) if position.key else placement.START
    last_seqs = {start[0]: position.last_seq} if position.last_seq else {}
    end = placement.START

    for count, node in enumerate(pages.nodes(layout.MESSAGES, position.key)):
        place = channel_id, seq = layout.MESSAGE_KEY.unpack(node.key)
        placement.check_order(end, place, path)
        if place > max(start, end) and (missing := _find_missing(pages, path, max(start, end), place)):
            return missing

        if channel_id not in last_seqs:
            last_seqs[channel_id] = 0 if (channel := _channel(pages, path, channel_id)) is None else channel.last_seq
        # A step ends only beyond its start, so that the pass always advances.
        if place > start and (count >= STEP_RECORDS or pages.read_bytes >= STEP_BYTES):
            if 0 < last_seqs[channel_id] < seq:
                return ScrubStep(ScrubPosition.of_message(channel_id + 1, 0))
            return ScrubStep(ScrubPosition.of_message(channel_id, seq, last_seqs[channel_id]))

        value = None
        try:
            value = pages.value(node)
            stored.verify(node.key, value, environment.keyring)
        except CorruptionError as error:
            step = _damaged_block(pages, path, node.key, error, is_bad_page=value is None)
            if step.following.key > position.key:  # otherwise it is the block that ended the previous step
                return step
        else:
            end = placement.span(node.key, value).end
    return _find_missing(pages, path, max(start, end), placement.END) or ScrubStep(ScrubPosition(position.stage + 1))


def _channel(pages: CommitPages, path: str, channel_id: int) -> Channel | None:
    node = next(pages.nodes(layout.CHANNELS, key := layout.ID_KEY.pack(channel_id)), None)
    if node is None or node.key != key:
        return None
    return records.decode_channel(channel_id, records.unseal(key, pages.value(node), path))


def _find_missing(pages: CommitPages, path: str, start: placement.Place, end: placement.Place) -> ScrubStep | None:
    """Report the first retained messages between two places, between which there is no block."""
    for count, node in enumerate(pages.nodes(layout.CHANNELS, layout.ID_KEY.pack(start[0]))):
        (channel_id,) = layout.ID_KEY.unpack(node.key)
        if channel_id > end[0]:
            break
        if count > STEP_RECORDS:
            return ScrubStep(ScrubPosition.of_message(channel_id, 0))
        channel = records.decode_channel(channel_id, records.unseal(node.key, pages.value(node), path))
        seqs = placement.retained(channel, start, end)
        if seqs:
            return _damaged_messages(channel_id, channel, seqs, "missing")
    return None


def _damaged_block(
    pages: CommitPages, path: str, key: bytes, error: CorruptionError, *, is_bad_page: bool
) -> ScrubStep:
    """Report the block under `key`. Its own count cannot be trusted, so it extends to the next one."""
    channel_id, seq = layout.MESSAGE_KEY.unpack(key)
    channel = _channel(pages, path, channel_id)
    following = [layout.MESSAGE_KEY.unpack(node.key) for node in islice(pages.nodes(layout.MESSAGES, key), 1, 2)]
    _, stop = min([*following, (channel_id, max(seq, 0 if channel is None else channel.last_seq) + 1)])
    reason = f"damaged: expected {error.expected}, found {error.found}"
    return _damaged_messages(channel_id, channel, range(seq, stop), reason, is_bad_page=is_bad_page)


def _damaged_messages(
    channel_id: int, channel: Channel | None, seqs: range, reason: str, *, is_bad_page: bool = False
) -> ScrubStep:
    name = channel_id if channel is None else f'"{channel.name}"'
    text = f"messages {seqs[0]} to {seqs[-1]} of channel {name} are {reason}"
    damage = Damage(ScrubPosition.of_message(channel_id, seqs.start), text, channel_id, seqs, is_bad_page)
    return ScrubStep(ScrubPosition.of_message(channel_id, seqs.stop), damage)
