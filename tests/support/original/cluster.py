"""Writes the Raft files of a clustered original server byte by byte: snapshots and the log that follows them.

The log is a BoltDB file with MessagePack values. Both formats are written in their simplest valid form.
"""

import json
import struct
from pathlib import Path
from typing import Self

from tests.support.original.store import message, protobuf

PAGE_BYTES = 4096
ENTRIES_A_PAGE = 8
PUBLISH, SUBSCRIBE, REMOVE, CLOSE, PROGRESS, CONNECT, DISCONNECT, DELETE = 0, 1, 2, 3, 4, 6, 7, 8


def snapshot(clients: list[bytes], channels: list[bytes]) -> bytes:
    """Encode the content of state.bin from encoded ClientInfo and ChannelSnapshot messages."""
    content = b"".join(field(1, one) for one in clients) + b"".join(field(2, one) for one in channels)
    return struct.pack("<I", len(content)) + content


def field(number: int, payload: bytes) -> bytes:
    """Encode a repeated protobuf field."""
    return protobuf(*[b""] * (number - 1), payload)


def operation(kind: int, number: int, *payloads: bytes, channel: str = "") -> bytes:
    """Encode a RaftOperation from its kind, the payloads of the field `number`, and optionally a channel."""
    return (
        protobuf(kind)
        + b"".join(field(number, one) for one in payloads)
        + (field(9, channel.encode()) if channel else b"")
    )


def of_channel(channel_id: int, encoded: bytes) -> bytes:
    """Add a channel ID to an encoded RaftOperation."""
    return encoded + protobuf(*[0] * 9, channel_id)


def servers(node_ids: str) -> dict[str, object]:
    """Encode a cluster configuration whose nodes have one-letter names."""
    return {"Servers": [{"Suffrage": 0, "ID": one, "Address": f"test-cluster.{one}.test-cluster"} for one in node_ids]}


class OriginalLog:
    """Builds the original's Raft directory `<log path>/<cluster id>`, with `raft.log` and `snapshots`."""

    def __init__(self, log_path: Path, cluster_id: str = "test-cluster") -> None:
        self.directory = log_path / cluster_id
        self.directory.mkdir(parents=True)
        self.entries: list[tuple[int, int, int, bytes]] = []

    def snapshot(self, index: int, content: bytes, *, node_ids: str = "a", suffix: str = "") -> Self:
        """Write a snapshot that covers the log up to entry `index`, of term 2."""
        folder = self.directory / "snapshots" / f"2-{index}-1700000000000{suffix}"
        folder.mkdir(parents=True)
        meta = {"Version": 1, "ID": folder.name, "Index": index, "Term": 2, "Configuration": servers(node_ids)}
        (folder / "meta.json").write_text(json.dumps(meta))
        (folder / "state.bin").write_bytes(content)
        return self

    def entry(self, data: bytes, kind: int = 0, *, term: int = 2) -> Self:
        """Append an entry to the log. Kinds other than 0 are internal to Raft."""
        self.entries.append((len(self.entries) + 1, term, kind, data))
        return self

    def write(self) -> None:
        items = [
            (
                struct.pack(">Q", index),
                msgpack({"Index": index, "Term": term, "Type": kind, "Data": data, "Extensions": None}),
            )
            for index, term, kind, data in self.entries
        ]
        leaves: list[tuple[bytes, int]] = []
        pages: dict[int, bytes] = {}
        place = 5
        for first in range(0, len(items), ENTRIES_A_PAGE):
            group = items[first : first + ENTRIES_A_PAGE]
            content = leaf(place, [(0, key, value) for key, value in group])
            leaves.append((group[0][0], place))
            pages[place] = content
            place += -(-len(content) // PAGE_BYTES)
        buckets = [
            (1, b"conf", struct.pack("<QQ", 0, 0) + leaf(0, [(0, b"CurrentTerm", b"\2")])),
            (1, b"logs", struct.pack("<QQ", 4, 0)),
        ]
        pages |= {
            0: meta(0, 6),
            1: meta(1, 7),
            2: struct.pack("<QHHI", 2, 0x10, 0, 0),
            3: leaf(3, buckets),
            4: branch(4, leaves),
        }
        whole = bytearray(place * PAGE_BYTES)
        for number, content in pages.items():
            whole[number * PAGE_BYTES : number * PAGE_BYTES + len(content)] = content
        (self.directory / "raft.log").write_bytes(whole)


def meta(number: int, transaction: int) -> bytes:
    """Encode a BoltDB meta page whose root bucket is page 3."""
    content = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, PAGE_BYTES, 0, 3, 0, 2, 99, transaction)
    checksum = 0xCBF29CE484222325
    for byte in content:
        checksum = (checksum ^ byte) * 0x100000001B3 % 2**64
    return struct.pack("<QHHI", number, 4, 0, 0) + content + struct.pack("<Q", checksum)


def leaf(number: int, items: list[tuple[int, bytes, bytes]]) -> bytes:
    """Encode a BoltDB leaf page from flags, keys and values. Offsets are relative to each element."""
    head = b""
    tail = b""
    for place, (flags, key, value) in enumerate(items):
        offset = 16 * (len(items) - place) + len(tail)
        head += struct.pack("<IIII", flags, offset, len(key), len(value))
        tail += key + value
    return struct.pack("<QHHI", number, 2, len(items), 0) + head + tail


def branch(number: int, children: list[tuple[bytes, int]]) -> bytes:
    """Encode a BoltDB branch page, which lists its child pages and their first keys."""
    head = b""
    tail = b""
    for place, (key, page) in enumerate(children):
        head += struct.pack("<IIQ", 16 * (len(children) - place) + len(tail), len(key), page)
        tail += key
    return struct.pack("<QHHI", number, 1, len(children), 0) + head + tail


def msgpack(value: object) -> bytes:
    """Encode as the original's library does: maps with string keys, integers in the shortest form, bytes as strings."""
    match value:
        case None:
            return b"\xc0"
        case int():
            return bytes([value]) if value < 128 else b"\xce" + struct.pack(">I", value)
        case str():
            return bytes([0xA0 | len(value)]) + value.encode()
        case bytes():
            return (bytes([0xA0 | len(value)]) if len(value) < 32 else b"\xda" + struct.pack(">H", len(value))) + value
        case list():
            return bytes([0x90 | len(value)]) + b"".join(map(msgpack, value))
        case dict():
            return bytes([0x80 | len(value)]) + b"".join(msgpack(one) for pair in value.items() for one in pair)
    raise TypeError(value)


def publish(channel, *seqs):
    """Return a Raft log entry that publishes these sequences."""
    return operation(PUBLISH, 2, b"".join(field(1, message(seq, channel)) for seq in seqs))
