"""Covers raft/journal/frame.py: encoding frames, and recognising valid ones."""

from random import Random

import pytest

from raft.journal.frame import (
    FRAME_ALIGNMENT,
    FRAME_MAGIC,
    HEADER_BYTES,
    decode_content,
    decode_header,
    encode_frame,
    find_newer_header,
    frame_size,
    journal_seed,
    read_frame,
    reencode_frame,
)

SEED = journal_seed("a" * 32)
OTHER_SEED = journal_seed("b" * 32)


def frame(parts: list[bytes], sequence: int = 5, previous: int = 77, seed: int = SEED) -> bytes:
    return b"".join(encode_frame(parts, sequence=sequence, previous=previous, seed=seed).buffers)


@pytest.mark.parametrize(
    "parts",
    [
        [],
        [b"one"],
        [b"head", b"x" * 200_000],
        [b"y" * 200_000, b"tail"],
        [b"a", b"b" * 9000, b"c", b"d", b"e" * 9000],
        [b"p" * (FRAME_ALIGNMENT - HEADER_BYTES)],
        [b"p" * (FRAME_ALIGNMENT - HEADER_BYTES + 1)],
    ],
    ids=["empty", "one", "large last", "large first", "mixed", "exactly full", "one byte over"],
)
def test_frame_round_trips_and_fills_whole_sectors(parts):
    records = b"".join(parts)
    encoded = encode_frame(parts, sequence=5, previous=77, seed=SEED)
    data = bytes(FRAME_ALIGNMENT) + b"".join(encoded.buffers)
    header = decode_header(data, FRAME_ALIGNMENT, SEED)
    assert header is not None
    assert (header.sequence, header.record_bytes, header.previous) == (5, len(records), 77)
    assert header.checksum == encoded.checksum
    assert header.frame_bytes == encoded.size == frame_size(len(records)) == len(data) - FRAME_ALIGNMENT
    assert encoded.size % FRAME_ALIGNMENT == 0
    content = decode_content(data, FRAME_ALIGNMENT, header)
    assert content is not None
    assert content[: len(records)] == records
    assert not content[len(records) :].strip(b"\0")


def test_large_part_is_not_copied():
    large = b"x" * 100_000
    buffers = encode_frame([b"h", large, *[b"small"] * 5000], sequence=1, previous=0, seed=SEED).buffers
    assert any(buffer is large for buffer in buffers)
    assert len(buffers) == 5


def test_every_flipped_bit_is_detected():
    data = frame([b"some records"])
    for position in range(len(data) * 8):
        damaged = bytearray(data)
        damaged[position // 8] ^= 1 << position % 8
        header = decode_header(bytes(damaged), 0, SEED)
        assert header is None or decode_content(bytes(damaged), 0, header) is None


def test_truncated_frame_is_detected():
    data = frame([b"some records"])
    for size in range(len(data)):
        header = decode_header(data[:size], 0, SEED)
        assert (header is None) == (size < HEADER_BYTES)
        assert header is None or decode_content(data[:size], 0, header) is None


def test_frame_of_another_journal_is_rejected():
    assert decode_header(frame([b"x"], seed=OTHER_SEED), 0, SEED) is None


def test_newer_header_is_found_after_garbage():
    sector = FRAME_ALIGNMENT
    older, same, newer = frame([], sequence=4), frame([], sequence=5), frame([], sequence=6)
    foreign = frame([], sequence=9, seed=OTHER_SEED)
    misaligned = bytes(8) + frame([], sequence=9)[: sector - 8]
    rubbish = FRAME_MAGIC * (sector // len(FRAME_MAGIC))
    data = rubbish + older + same + foreign + misaligned + newer + same
    found = find_newer_header(data, 0, 5, SEED)
    assert found is not None
    assert (found[0], found[1].sequence) == (5 * sector, 6)
    assert find_newer_header(data, 5 * sector + 1, 5, SEED) is None
    assert find_newer_header(data, 0, 6, SEED) is None


def test_partly_written_frame_is_found_by_its_header():
    """The journal writes a frame only after it has fsynced the previous one.

    Even the header of a partly written frame therefore proves that damage to the previous frame is corruption, and not
    a torn write.
    """
    data = frame([b"x" * 1000], sequence=6)[:FRAME_ALIGNMENT]
    found = find_newer_header(data, 0, 5, SEED)
    assert found is not None
    assert found[1].sequence == 6


@pytest.mark.parametrize("size", [1, len(FRAME_MAGIC), HEADER_BYTES - 1, HEADER_BYTES, FRAME_ALIGNMENT])
def test_search_finds_a_header_at_the_end_of_a_segment_only_if_it_is_complete(size):
    data = bytes(FRAME_ALIGNMENT) + frame([], sequence=6)[:size]
    assert (find_newer_header(data, 0, 5, SEED) is not None) == (size >= HEADER_BYTES)
    assert find_newer_header(data, 0, 6, SEED) is None


def flipped(data: bytes, *bits: int) -> bytes:
    damaged = bytearray(data)
    for bit in bits:
        damaged[bit // 8] ^= 1 << bit % 8
    return bytes(damaged)


def test_one_flipped_bit_in_a_header_or_a_short_frame_is_corrected():
    short, long = frame([b"some records"]), frame([b"x" * 5000])
    for data, bits in ((short, len(short) * 8), (long, HEADER_BYTES * 8)):
        whole = read_frame(data, 0, SEED)
        assert whole is not None
        assert (reencode_frame(whole), whole.is_corrected) == (data, False)
        for bit in range(bits):
            mended = read_frame(flipped(data, bit), 0, SEED)
            assert mended is not None
            assert (reencode_frame(mended), mended.is_corrected) == (data, True)


def test_only_a_single_flipped_bit_is_ever_corrected():
    """A journal frame with two or three flipped bits is rejected.

    So is a long frame with one flipped bit in its records, because a repair could match the checksum by chance.
    """
    short, long, random = frame([b"some records"]), frame([b"x" * 5000]), Random(1)
    for count in (2, 3):
        for _ in range(2000):
            assert read_frame(flipped(short, *random.sample(range(len(short) * 8), count)), 0, SEED) is None
    assert read_frame(flipped(long, HEADER_BYTES * 8), 0, SEED) is None
    assert read_frame(flipped(short, 0), 0, SEED ^ 1) is None
