"""Checks that blocks are stored under the right keys: they must not overlap, and must hold every retained message.

A *block* is a run of consecutive messages, and its key is the channel ID and the first sequence. The checksum of an
unencrypted block does not cover the key, so a damaged key can put an intact block in the wrong place.

A reader normally detects that from the block's first message, which contains its sequence and its channel's name.
However, the placeholder for a lost message has neither, and a message that the original server has stored may spell
the name differently. Such a block is accepted if it fits between its neighbours. That suffices because a channel's
blocks leave no gaps, so a block whose key now points at other messages overlaps a neighbour.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

import lmdb

from store.entries import block
from store.errors import CorruptionError
from store.lmdb import layout, stored
from store.machine.state import Channel

Place = tuple[int, int]
"""A channel ID and a sequence. Places sort as the keys of blocks do."""

START: Final = (0, 0)
END: Final = (2**64, 0)


class Span(NamedTuple):
    """The place of a block's first message, and the place after its last one."""

    start: Place
    end: Place


def span(key: bytes | memoryview, value: bytes | memoryview) -> Span:
    channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
    return Span((channel_id, first_seq), (channel_id, first_seq + stored.count(value)))


def check_order(end: Place, start: Place, path: str = "store") -> None:
    """Raise CorruptionError if the block at `start` overlaps its predecessor, which ends at `end`."""
    if start < end:
        raise CorruptionError(f"{path}, channel {start[0]}, sequence {start[1]}", "one block", "blocks that overlap")


def retained(channel: Channel, start: Place, end: Place) -> range:
    """Return the sequences that `channel` retains from `start` up to `end`."""
    first = max(start, (channel.channel_id, channel.first_seq))
    stop = min(end, (channel.channel_id, channel.last_seq + 1))
    return range(first[1], stop[1]) if first < stop else range(0)


def gaps(spans: Iterable[Span], channels: Mapping[int, Channel]) -> Iterator[tuple[Channel, range]]:
    """Yield each range of messages that a channel should have, but that no block contains.

    `spans` describes the stored blocks in the order of their keys. `channels` is keyed by ID.
    """
    ends = dict.fromkeys(channels, START)
    for start, end in spans:
        channel_id = start[0]
        if channel_id in channels:
            seqs = retained(channels[channel_id], ends[channel_id], start)
            if seqs:
                yield channels[channel_id], seqs
            ends[channel_id] = max(ends[channel_id], end)

    # Messages can also be missing after a channel's last block.
    for channel_id, end in ends.items():
        seqs = retained(channels[channel_id], end, END)
        if seqs:
            yield channels[channel_id], seqs


def find[Data: (bytes, memoryview)](
    cursor: lmdb.Cursor[Data], channel_id: int, seq: int
) -> tuple[Data | bytes, Data | bytes]:
    """Return the key and value of the last block at or before (`channel_id`, `seq`), or empty bytes if none."""
    wanted = layout.MESSAGE_KEY.pack(channel_id, seq)
    if cursor.set_range(wanted):
        if cursor.key() != wanted and not cursor.prev():
            return b"", b""
    elif not cursor.last():
        return b"", b""
    return cursor.item()


def check_place[Data: (bytes, memoryview)](cursor: lmdb.Cursor[Data], data: bytes | memoryview, name: str = "") -> None:
    """Raise CorruptionError unless the block at `cursor` is in the right place. The cursor stays on the block.

    `data` is the decrypted block. The caller compares its sequence with the key, unless that sequence is damaged.
    `name` is the name of the channel that the key refers to.
    """
    if name and block.subject(data) == name:
        return

    # The block does not prove which channel it belongs to, so check that it fits between its neighbours.
    own = span(*cursor.item())
    has_previous = cursor.prev()
    try:
        if has_previous:
            _check_neighbour(cursor, span(*cursor.item()).end, own.start)
    finally:
        if has_previous:
            cursor.next()
        else:
            cursor.first()

    has_next = cursor.next()
    try:
        if has_next:
            _check_neighbour(cursor, own.end, span(*cursor.item()).start)
    finally:
        if has_next:
            cursor.prev()
        else:
            cursor.last()


def _check_neighbour[Data: (bytes, memoryview)](cursor: lmdb.Cursor[Data], end: Place, start: Place) -> None:
    """Run `check_order`, but excuse an overlap if the neighbour at `cursor` is itself damaged."""
    try:
        check_order(end, start)
    except CorruptionError:
        if is_intact(cursor):
            raise


def is_intact[Data: (bytes, memoryview)](cursor: lmdb.Cursor[Data]) -> bool:
    try:
        stored.verify(bytes(cursor.key()), bytes(cursor.value()), None)
    except CorruptionError:
        return False
    return True
