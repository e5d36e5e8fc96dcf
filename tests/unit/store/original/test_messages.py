"""Covers store/original/messages.py: messages are read byte for byte, and missing or damaged ones are reported."""

import re
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.constants import BLOCK_MAX_BYTES
from store.encryption.payloads import PayloadCipher
from store.entries import block
from store.entries.message import lost, timestamp_ns
from store.errors import CorruptionError, EncryptedSourceError
from store.original import messages as module
from store.original.messages import MessageReader
from tests.support.original.store import VERSION, message, record

CHANNEL = "foo"


def slice_of(*encoded):
    """Return the content of a message file with these messages."""
    return VERSION + b"".join(map(record, encoded))


def read(*files, **options):
    """Read the files, and return the messages by sequence and the reader."""
    reader = MessageReader(CHANNEL, zlib.crc32, **options)
    found = {}
    for number, data in enumerate(files, 1):
        for run in reader.read(data, f"msgs.{number}.dat"):
            assert len(run.messages) == 1 or len(block.encode(run.messages)) <= BLOCK_MAX_BYTES
            found |= dict(enumerate(run.messages, run.first_seq))
    return found, reader


@pytest.mark.spec("B200", "B203", "O530")
@given(
    st.integers(1, 2**40),
    st.lists(
        st.tuples(st.binary(max_size=300), st.text(max_size=5), st.integers(0, 2**63 - 1)), min_size=1, max_size=9
    ),
    st.integers(0, 8),
)
def test_messages_are_imported_unchanged(first_seq, contents, cut):
    written = {
        seq: message(seq, CHANNEL, data, reply=reply, time_ns=time_ns)
        for seq, (data, reply, time_ns) in enumerate(contents, first_seq)
    }
    encoded = list(written.values())
    found, reader = read(slice_of(*encoded[:cut]), slice_of(*encoded[cut:]), is_plain=True)
    assert found == written
    assert (reader.next_seq, reader.losses) == (first_seq + len(contents), [])


@pytest.mark.parametrize("first_seq", [1, 127, 16_380, 16_384, 2**21 - 3, 2**28 - 1])
def test_sequences_of_every_varint_length_are_read(first_seq):
    written = {seq: message(seq, CHANNEL, b"x" * (seq % 5)) for seq in range(first_seq, first_seq + 1500)}
    assert read(slice_of(*written.values()))[0] == written


def test_large_messages_get_their_own_blocks():
    written = {seq: message(seq, CHANNEL, bytes([65]) * 40_000 * seq) for seq in range(1, 5)}
    assert read(slice_of(*written.values()))[0] == written


WHOLE = [message(seq, CHANNEL) for seq in range(1, 6)]


@pytest.mark.spec("O534", "O556")
@pytest.mark.parametrize("size", range(1, len(slice_of(*WHOLE))))
def test_truncated_file_is_reported_and_can_be_salvaged(size):
    data = slice_of(*WHOLE)[:size]
    ends = [len(slice_of(*WHOLE[:count])) for count in range(6)]
    whole = max((count for count, end in enumerate(ends) if end <= size), default=0)
    expected = dict(enumerate(WHOLE[:whole], 1))
    if size in ends:
        assert read(data)[0] == expected
        return
    begin = ends[whole] if size > 4 else 0
    with pytest.raises(CorruptionError, match=rf"^msgs.1.dat, byte {begin} is damaged"):
        read(data)
    found, reader = read(data, is_salvaging=True)
    assert found == expected
    assert [loss.where for loss in reader.losses] == [f"msgs.1.dat, byte {begin}"]


@pytest.mark.spec("O534")
@given(st.integers(4, len(slice_of(*WHOLE)) - 1), st.integers(1, 255))
def test_flipped_byte_is_never_accepted_and_salvage_loses_only_that_message(position, change):
    data = bytearray(slice_of(*WHOLE))
    data[position] ^= change
    with pytest.raises(CorruptionError):
        read(bytes(data))
    found, reader = read(bytes(data), is_salvaging=True)
    damaged = next(count for count in range(1, 6) if position < len(slice_of(*WHOLE[:count])))
    expected = dict(enumerate(WHOLE, 1)) | {damaged: lost(timestamp_ns(WHOLE[min(damaged, 4)]))}
    if damaged in (1, 5):
        del expected[damaged]
    assert found == expected
    assert len(reader.losses) == (1 if damaged in (1, 5) else 2)


@pytest.mark.parametrize(
    ("encoded", "text"),
    [
        ([message(1, CHANNEL), message(3, CHANNEL)], "a message with sequence 2, found a gap from 2 to 2"),
        ([message(2, CHANNEL), message(2, CHANNEL)], "expected sequence 3, found 2"),
        ([message(0, CHANNEL)], "expected sequence 1, found 0"),
        ([message(1, "bar")], 'expected a message of channel "foo", found one of channel "bar"'),
        ([b"\xff\xff"], "expected a message, found something else"),
    ],
)
def test_impossible_messages_are_refused_despite_valid_checksums(encoded, text):
    with pytest.raises(CorruptionError, match=re.escape(text)):
        read(slice_of(*encoded))


@pytest.mark.spec("B204")
def test_missing_slice_is_refused_or_salvaged_with_sequences_intact():
    first, last = slice_of(message(1, CHANNEL)), slice_of(message(5000, CHANNEL))
    with pytest.raises(CorruptionError, match="a gap from 2 to 4999"):
        read(first, last)
    found, reader = read(first, last, is_salvaging=True)
    assert list(found) == list(range(1, 5001))
    assert found[77] == lost(timestamp_ns(found[5000]))
    assert "messages 2 to 4999" in reader.losses[0].what


def test_import_of_damaged_files_refuses_a_sequence_gap_too_large_to_fill_with_placeholders(monkeypatch):
    monkeypatch.setattr(module, "FILL_MAX", 10)
    with pytest.raises(CorruptionError, match="a gap from 2 to 12"):
        read(slice_of(message(1, CHANNEL), message(13, CHANNEL)), is_salvaging=True)


@pytest.mark.spec("O580")
@pytest.mark.parametrize("cipher", ["AES", "CHACHA"])
def test_encrypted_messages_need_the_right_key(cipher):
    sealing = PayloadCipher("key", cipher)
    sealing.begin(CHANNEL, b"rand" + (1).to_bytes(8))
    plain = {seq: message(seq, CHANNEL, b"data" * (seq % 3)) for seq in range(1, 700)}
    data = slice_of(*(message(seq, CHANNEL, sealing.seal(CHANNEL, b"data" * (seq % 3))) for seq in plain))
    opened, _ = read(data, decrypt=lambda payload: PayloadCipher("key").open(CHANNEL, payload))
    assert opened == plain
    with pytest.raises(EncryptedSourceError, match=r"msgs.1.dat: message \d+ looks encrypted"):
        read(data)
    with pytest.raises(CorruptionError, match="message 1 to be unencrypted or encrypted with the given key"):
        read(data, decrypt=lambda payload: PayloadCipher("other").open(CHANNEL, payload))
    assert len(read(data, is_plain=True)[0]) == len(plain)
