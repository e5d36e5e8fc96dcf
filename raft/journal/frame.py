"""Encodes and decodes journal frames. A frame is the checksummed on-disk form of one batch of records. Pure.

Layout:

    magic, including the format version | u64 sequence | u64 size of the records in bytes
    | u32 checksum of the previous frame's header | u32 checksum of records and padding
    | u32 checksum of the preceding fields | records | zero padding to a multiple of 512 bytes

Recovery relies on these rules:

- Frame n + 1 is written only after frame n has been fsynced. A header with a sequence above n, wherever it is found,
  therefore proves that frame n was complete. If frame n is now invalid, the disk has corrupted it.
- Sequences only increase during the life of a journal. Leftover frames in a reused file therefore have lower sequences
  than the current ones, and are ignored.
- Header checksums are seeded with a random value that is specific to the journal, so neither a client's payload nor a
  file of another journal is mistaken for a frame.
- Frames start at multiples of 512 bytes, so a torn sector write cannot damage a frame that is already fsynced.
- A single flipped bit is corrected if the checksum locates it and a torn write cannot be mistaken for it: in a header,
  and in a frame of one sector. It is not corrected in the records of a longer frame, because stale sectors could match
  a single-bit error by chance.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from mmap import mmap
from typing import Final, NamedTuple

import google_crc32c

SegmentData = bytes | mmap

FRAME_MAGIC: Final = b"RJF\x01"
FRAME_ALIGNMENT: Final = 512
"""Alignment of frames in a segment, in bytes. It is the smallest unit that disks write."""

_FIELDS: Final = struct.Struct("<4sQQII")
_CHECKSUM: Final = struct.Struct("<I")
HEADER_BYTES: Final = _FIELDS.size + _CHECKSUM.size

NO_PREVIOUS: Final = 0
"""Value of the previous-frame checksum field in a journal's first frame."""

_JOIN_MAX_BYTES: Final = 8 * 1024
"""The size up to which buffers are joined before a write, which is cheaper than passing them separately."""

_ZEROS: Final = bytes(FRAME_ALIGNMENT)


class JournalHeader(NamedTuple):
    """The decoded header of a journal frame.

    `record_bytes` excludes the padding. The next frame stores `checksum` in its `previous` field, which chains the
    frames.
    """

    sequence: int
    record_bytes: int
    previous: int
    content_checksum: int
    checksum: int

    @property
    def frame_bytes(self) -> int:
        return frame_size(self.record_bytes)


class JournalFrame(NamedTuple):
    """A complete frame with valid checksums. `content` holds the records and the padding."""

    header: JournalHeader
    content: bytes
    is_corrected: bool
    """Whether a flipped bit was corrected while the frame was read."""


class EncodedFrame(NamedTuple):
    """A frame ready to be written: its buffers, their total size, and the header checksum for the next frame."""

    buffers: list[bytes]
    size: int
    checksum: int


def journal_seed(incarnation: str) -> int:
    """Return the seed of a journal's header checksums, which keeps another journal's frames from being accepted."""
    return int(google_crc32c.value(incarnation.encode()))


def frame_size(record_bytes: int) -> int:
    """Return the size of a frame with `record_bytes` bytes of records, including header and padding."""
    return -(-(HEADER_BYTES + record_bytes) // FRAME_ALIGNMENT) * FRAME_ALIGNMENT


def encode_frame(parts: Sequence[bytes], *, sequence: int, previous: int, seed: int) -> EncodedFrame:
    """Encode a frame whose records are the concatenation of `parts`. Large buffers are referenced, not copied."""
    chunks = _join_small(parts)
    record_bytes = sum(map(len, chunks))
    size = frame_size(record_bytes)
    chunks.append(_ZEROS[: size - HEADER_BYTES - record_bytes])

    content_checksum = 0
    for chunk in chunks:
        content_checksum = google_crc32c.extend(content_checksum, chunk)
    fields = _FIELDS.pack(FRAME_MAGIC, sequence, record_bytes, previous, content_checksum)
    checksum = int(google_crc32c.extend(seed, fields))
    return EncodedFrame([fields + _CHECKSUM.pack(checksum), *chunks], size, checksum)


def reencode_frame(frame: JournalFrame) -> bytes:
    """Return the on-disk bytes of a decoded frame, including any bit correction."""
    header = frame.header
    fields = _FIELDS.pack(FRAME_MAGIC, header.sequence, header.record_bytes, header.previous, header.content_checksum)
    return fields + _CHECKSUM.pack(header.checksum) + frame.content


def read_frame(data: SegmentData, at: int, seed: int) -> JournalFrame | None:
    """Return the frame at offset `at`, or None if no complete frame of this journal starts there.

    A single flipped bit is corrected where that is safe.
    """
    header = decode_header(data, at, seed)
    is_corrected = header is None
    if header is None:
        header = _corrected_header(data, at, seed)
        if header is None:
            return None

    content = decode_content(data, at, header)
    # Only a frame of one sector cannot be torn. In a longer one, a stale sector could look like a flipped bit.
    if content is None and not is_corrected and header.frame_bytes == FRAME_ALIGNMENT:
        is_corrected = True
        content = _corrected(data[at + HEADER_BYTES : at + FRAME_ALIGNMENT], 0, header.content_checksum)
    return None if content is None else JournalFrame(header, content, is_corrected)


def read_frames(read: Callable[[int], bytes], seed: int) -> Iterator[JournalFrame]:
    """Yield the complete frames at the start of a stream, one at a time. `read` returns that many further bytes."""
    while True:
        start = read(HEADER_BYTES)
        header = decode_header(start, 0, seed) or _corrected_header(start, 0, seed)
        if header is None:
            return
        frame = read_frame(start + read(header.frame_bytes - HEADER_BYTES), 0, seed)
        if frame is None:
            return
        yield frame


def _corrected_header(data: SegmentData, at: int, seed: int) -> JournalHeader | None:
    """Return the header at offset `at` if flipping one bit makes it valid, or else None."""
    if len(data) - at < HEADER_BYTES:
        return None
    fields = data[at : at + _FIELDS.size]
    (checksum,) = _CHECKSUM.unpack_from(data, at + _FIELDS.size)
    computed = google_crc32c.extend(seed, fields)
    if (computed ^ checksum).bit_count() == 1:  # the bit is in the checksum itself
        return decode_header(fields + _CHECKSUM.pack(computed), 0, seed)
    corrected = _corrected(fields, seed, checksum)
    return None if corrected is None else decode_header(corrected + _CHECKSUM.pack(checksum), 0, seed)


def _corrected(data: bytes, seed: int, checksum: int) -> bytes | None:
    """Return `data` with the single bit flipped that makes it match `checksum`, or None if there is no such bit."""
    syndrome = google_crc32c.extend(seed, data) ^ checksum
    bit = _bits_by_syndrome(len(data)).get(syndrome)
    return None if bit is None else _flipped(data, bit)


@cache
def _bits_by_syndrome(length: int) -> dict[int, int]:
    """Return a table that locates a single flipped bit in `length` bytes of data.

    It maps the *syndrome*, which is the XOR of the expected and the actual CRC, to the bit's position. The syndrome
    does not depend on the data.
    """
    zeros = bytes(length)
    zeros_checksum = google_crc32c.value(zeros)
    return {google_crc32c.value(_flipped(zeros, bit)) ^ zeros_checksum: bit for bit in range(length * 8)}


def _flipped(data: bytes, bit: int) -> bytes:
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def decode_header(data: SegmentData, at: int, seed: int) -> JournalHeader | None:
    """Return the header at offset `at`, or None if no valid header of this journal starts there."""
    if len(data) - at < HEADER_BYTES:
        return None
    magic, sequence, record_bytes, previous, content_checksum = _FIELDS.unpack_from(data, at)
    (checksum,) = _CHECKSUM.unpack_from(data, at + _FIELDS.size)
    if magic != FRAME_MAGIC or google_crc32c.extend(seed, data[at : at + _FIELDS.size]) != checksum:
        return None
    return JournalHeader(sequence, record_bytes, previous, content_checksum, checksum)


def decode_content(data: SegmentData, at: int, header: JournalHeader) -> bytes | None:
    """Return the records and padding of the frame at offset `at`, or None if they are incomplete or corrupt."""
    content = data[at + HEADER_BYTES : at + header.frame_bytes]
    is_incomplete = len(content) != header.frame_bytes - HEADER_BYTES
    if is_incomplete or google_crc32c.value(content) != header.content_checksum:
        return None
    return content


def find_newer_header(data: SegmentData, at: int, sequence: int, seed: int) -> tuple[int, JournalHeader] | None:
    """Return the offset and header of the first frame from offset `at` on whose number exceeds `sequence`, or None."""
    while (at := data.find(FRAME_MAGIC, at)) >= 0:
        if at % FRAME_ALIGNMENT == 0:
            header = decode_header(data, at, seed)
            if header is not None and header.sequence > sequence:
                return at, header
        at += 1
    return None


def _join_small(parts: Sequence[bytes]) -> list[bytes]:
    """Return `parts` with each run of small buffers joined into one."""
    chunks: list[bytes] = []
    small: list[bytes] = []
    for part in parts:
        if len(part) <= _JOIN_MAX_BYTES:
            small.append(part)
            continue
        if small:
            chunks.append(b"".join(small))
            small = []
        chunks.append(part)
    if small:
        chunks.append(b"".join(small))
    return chunks
