"""Digests of sequence ranges, with which nodes compare what each has imported from its own replica (O810). Pure.

The original's replicas can begin, end and differ anywhere. Whether a message begins a range therefore depends only on
its own sequence and size, so that a difference affects only the ranges around it.

A digest is a pair of CRCs with different polynomials. Unlike a hash, it can be continued by a later run of the import.
"""

import struct
import zlib
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

import google_crc32c

RANGE: Final = struct.Struct("<QQII")
"""The first sequence, the sequence after the last, and the CRC-32 and CRC-32C of the encoded messages."""

RANGE_BYTES: Final = 512 * 1024
"""The mean size of a range. A member fetches that much for each difference, including a different first message."""

_SCATTER: Final = 324_027
"""RANGE_BYTES divided by the golden ratio. Its multiples spread evenly, so the ranges have similar sizes."""

Digests = dict[int, bytearray]
"""The ranges of each channel in ascending order, by channel ID."""


def extend(ranges: bytearray, first_seq: int, messages: Sequence[bytes]) -> None:
    """Add the digests of consecutive messages to `ranges`. Of the existing ranges, only the last can change."""
    # A message begins a range with a chance of its size divided by RANGE_BYTES.
    starts = [seq for seq, one in enumerate(messages, first_seq) if seq * _SCATTER % RANGE_BYTES < len(one)]
    boundaries = sorted({first_seq, *starts, first_seq + len(messages)})
    for start, stop in pairwise(boundaries):
        data = b"".join(messages[start - first_seq : stop - first_seq])
        begin = start
        crc = crc32c = 0
        if ranges and start not in starts:
            last_begin, last_stop, *last_crcs = RANGE.unpack(ranges[-RANGE.size :])
            if last_stop == start:  # these messages continue the last range
                begin = last_begin
                crc, crc32c = last_crcs
                del ranges[-RANGE.size :]
        ranges += RANGE.pack(begin, stop, zlib.crc32(data, crc), google_crc32c.extend(crc32c, data))


def unfinished(ours: Digests, theirs: Digests) -> dict[int, range]:
    """Return, by channel ID, the sequences by which the other node has extended this node's last range."""
    rests = {}
    for channel_id in ours.keys() & theirs.keys():
        for start, stop, *_ in RANGE.iter_unpack(ours[channel_id][-RANGE.size :]):
            for their_start, their_stop, *_ in RANGE.iter_unpack(theirs[channel_id]):
                if their_start == start and their_stop > stop:
                    rests[channel_id] = range(stop, their_stop)
    return rests


def common(ours: Digests, theirs: Digests) -> Digests:
    """Return the ranges that are equal on both nodes."""
    shared: Digests = {}
    for channel_id in ours.keys() & theirs.keys():
        others = RANGE.iter_unpack(theirs[channel_id])
        other = next(others, None)
        for own in RANGE.iter_unpack(ours[channel_id]):
            while other is not None and other < own:
                other = next(others, None)
            if other == own:
                shared.setdefault(channel_id, bytearray()).extend(RANGE.pack(*own))
    return shared


def spans(ranges: bytearray) -> list[range]:
    """Return the sequences that `ranges` cover, with adjacent ranges joined."""
    joined: list[range] = []
    for start, stop, *_ in RANGE.iter_unpack(ranges):
        if joined and joined[-1].stop == start:
            joined[-1] = range(joined[-1].start, stop)
        else:
            joined.append(range(start, stop))
    return joined
