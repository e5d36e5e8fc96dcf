"""Covers raft/journal/record.py: the round trip of each record, and records that no release writes."""

from pathlib import Path

import pytest

from raft.constants import ENTRY_MAX_BYTES, NODE_ID_MAX_BYTES
from raft.errors import CorruptionError
from raft.journal.record import (
    EntryRecord,
    ResetRecord,
    StateRecord,
    TrimRecord,
    TruncateRecord,
    VoteRecord,
    decode_records,
    encode_entry_header,
    encode_reset,
    encode_state,
    encode_trim,
    encode_truncate,
    encode_vote,
)

FILE = Path("some.segment")
BIG = 2**64 - 1

CASES = [
    (encode_entry_header(b"\0abc", 7, 3) + b"\0abc", EntryRecord(7, 3, b"\0abc")),
    (encode_entry_header(b"", 1, 0), EntryRecord(1, 0, b"")),
    (encode_entry_header(bytes(5_000_000), BIG, BIG) + bytes(5_000_000), EntryRecord(BIG, BIG, bytes(5_000_000))),
    (encode_truncate(9), TruncateRecord(9)),
    (encode_vote(4, None), VoteRecord(4, None)),
    (encode_vote(4, ""), VoteRecord(4, "")),
    (encode_vote(4, "näme"), VoteRecord(4, "näme")),
    (encode_vote(4, "n" * NODE_ID_MAX_BYTES), VoteRecord(4, "n" * NODE_ID_MAX_BYTES)),
    (encode_reset(100, 8, 7), ResetRecord(100, 8, 7)),
    (encode_trim(50), TrimRecord(50)),
    (encode_state(StateRecord(5, "n2", 40, 60)), StateRecord(5, "n2", 40, 60)),
    (encode_state(StateRecord(0, None, 1, 1)), StateRecord(0, None, 1, 1)),
]


def decode(data: bytes) -> list[object]:
    return list(decode_records(data, len(data), file=FILE, offset=1000))


@pytest.mark.parametrize(("encoded", "record"), CASES, ids=lambda value: type(value).__name__)
def test_every_kind_of_record_round_trips(encoded, record):
    assert decode(encoded) == [record]
    assert decode(encode_trim(1) + encoded + encode_vote(1, "z")) == [TrimRecord(1), record, VoteRecord(1, "z")]


@pytest.mark.parametrize(("encoded", "record"), [case for case in CASES if len(case[0]) < 100])
def test_truncated_record_is_refused_with_its_offset(encoded, record):
    for size in range(1, len(encoded)):
        with pytest.raises(CorruptionError) as raised:
            decode(encoded[:size])
        assert (raised.value.file, raised.value.offset) == (FILE, 1000)


def test_padding_after_the_records_is_ignored():
    encoded = encode_trim(3)
    assert list(decode_records(encoded + bytes(50), len(encoded), file=FILE, offset=0)) == [TrimRecord(3)]


@pytest.mark.parametrize(
    "encoded",
    [
        b"\0" * 9,
        b"\x07" * 9,
        encode_entry_header(b"", 1, 1)[:-4] + (ENTRY_MAX_BYTES + 1).to_bytes(4, "little"),
        encode_vote(1, "ab")[:-2] + b"\xff\xfe",
        encode_vote(1, "")[:-2] + (NODE_ID_MAX_BYTES + 1).to_bytes(2, "little") + b"n" * (NODE_ID_MAX_BYTES + 1),
    ],
    ids=["zero kind", "unknown kind", "too large", "not UTF-8", "long node ID"],
)
def test_unknown_kind_excessive_size_or_invalid_id_is_corruption(encoded):
    with pytest.raises(CorruptionError) as raised:
        decode(encode_trim(1) + encoded)
    assert raised.value.offset == 1000 + len(encode_trim(1))
    assert raised.value.expected
    assert raised.value.found


def test_long_id_is_refused_before_it_is_written():
    with pytest.raises(ValueError, match="1025 bytes: allowed: at most 1024"):
        encode_vote(1, "n" * (NODE_ID_MAX_BYTES + 1))
