"""Reading the operations that a clustered original logged after its last snapshot.

Covers store/original/bolt.py and raft_log.py.
"""

import hashlib
import tracemalloc

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from store.errors import CorruptionError, EncryptedSourceError
from store.original.bolt import BoltFile
from store.original.raft_log import LogEnd, LogReader, decode, log_opener
from tests.support.original.cluster import DISCONNECT, OriginalLog, operation
from tests.support.original.store import protobuf


def written(tmp_path, *datas, kind=0):
    """Return the content of a Raft log file with these entries."""
    log = OriginalLog(tmp_path)
    for data in datas:
        log.entry(data, kind)
    log.write()
    return (log.directory / "raft.log").read_bytes()


def test_boltdb_keys_are_read_in_order_and_corruption_is_reported_unless_it_is_in_one_meta_page(tmp_path):
    data = written(tmp_path, *(bytes(300) for _ in range(100)))
    file = BoltFile(data, "raft.log")
    assert [int.from_bytes(key) for key, _ in file.items(b"logs")] == list(range(1, 101))
    assert list(file.items(b"conf")) == [(b"CurrentTerm", b"\2")]
    assert list(file.items(b"none")) == []
    torn = bytes(64) + data[64:]
    assert len(list(BoltFile(torn, "raft.log").items(b"logs"))) == 100
    with pytest.raises(CorruptionError, match="expected a BoltDB file"):
        BoltFile(bytes(20_000), "raft.log")
    with pytest.raises(CorruptionError, match=r"^raft.log, byte 20480 is damaged: expected a B-tree page"):
        list(BoltFile(data[:20480] + bytes(4096) + data[24576:], "raft.log").items(b"logs"))


@pytest.mark.parametrize(
    ("data", "value"),
    [
        (b"\x07", 7), (b"\xff", -1), (b"\xc0", None), (b"\xc3", True), (b"\xcd\x01\x00", 256), (b"\xd1\xff\xfe", -2),
        (b"\xcf" + b"\0" * 7 + b"\x09", 9), (b"\xa2hi", b"hi"), (b"\xc4\x01x", b"x"), (b"\xda\x00\x02hi", b"hi"),
        (b"\xd9\x01x", b"x"), (b"\xdb\0\0\0\x01x", b"x"), (b"\x92\x01\xa1x", [1, b"x"]), (b"\xdc\x00\x01\x05", [5]),
        (b"\x81\xa1a\x90", {b"a": []}), (b"\xde\x00\x01\x01\x02", {1: 2}), (b"\xd4\x05z", b"z"),
        (b"\xc7\x02\x05zz", b"zz"),
    ],
)  # fmt: skip
def test_every_msgpack_type_is_decoded_and_truncation_is_detected(data, value):
    assert decode(data + b"more") == value
    if len(data) > 1:
        with pytest.raises(ValueError, match="MessagePack value is truncated"):
            decode(data[:-1])


def test_invalid_msgpack_type_byte_is_refused():
    with pytest.raises(ValueError, match="invalid MessagePack type byte"):
        decode(b"\xc1")


@pytest.mark.parametrize(
    ("data", "text"),
    [
        pytest.param(b"", "truncated after 0 bytes", id="empty"),
        pytest.param(b"\xdd\xff\xff\xff\xff", "truncated after 5 bytes", id="huge array"),
        pytest.param(b"\xdf\xff\xff\xff\xff", "truncated after 5 bytes", id="huge map"),
        pytest.param(b"\xdb\xff\xff\xff\xff", "truncated after 5 bytes", id="huge string"),
        pytest.param(b"\xdc\xff\xff" * 500 + bytes(70_000), "truncated", id="nested long arrays"),
        pytest.param(b"\x91" * 100_000, "nested too deeply", id="deep nesting"),
        pytest.param(b"\x81\x90\x01", "invalid MessagePack value", id="array as key"),
        pytest.param(b"\xd4\xff\x00", "invalid MessagePack value", id="short timestamp"),
    ],
)
def test_damaged_msgpack_is_refused_without_allocating_the_claimed_length(data, text):
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match=text):
            decode(data)
        assert tracemalloc.get_traced_memory()[1] < 4 * 1024 * 1024
    finally:
        tracemalloc.stop()


@pytest.mark.spec("O580")
def test_encrypted_entries_need_the_right_key(tmp_path):
    plain = operation(DISCONNECT, 8, protobuf("me"))
    nonce = bytes(12)
    sealed = b"\1" + nonce + AESGCM(hashlib.sha256(b"key").digest()).encrypt(nonce, plain, None)
    data = written(tmp_path, sealed)
    (found,) = LogReader("raft.log", LogEnd()).operations(data, log_opener(b"key"))
    assert found.disconnect.client_id == "me"
    with pytest.raises(EncryptedSourceError, match=r"^raft.log: message 1 was encrypted with a different key"):
        list(LogReader("raft.log", LogEnd()).operations(data, log_opener(b"other")))
    with pytest.raises(CorruptionError, match=r"^raft.log, entry 2 is damaged"):
        list(
            LogReader("raft.log", LogEnd()).operations(
                written(tmp_path / "more", sealed, sealed[:-1]), log_opener(b"key")
            )
        )
    with pytest.raises(EncryptedSourceError, match=r"^raft.log: message 1 looks encrypted, and no key was given"):
        list(LogReader("raft.log", LogEnd()).operations(data, log_opener(b"")))


def test_entries_before_the_snapshot_are_not_read(tmp_path):
    data = written(tmp_path, *(bytes(300) for _ in range(100)))
    file = BoltFile(data[:20480] + bytes(4096) + data[24576:], "raft.log")  # its first leaf is damaged
    for start in range(18, 103):
        assert [int.from_bytes(key) for key, _ in file.items(b"logs", start.to_bytes(8))] == list(range(start, 101))
