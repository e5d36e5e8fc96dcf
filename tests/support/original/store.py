"""Writes the original's store files byte by byte, without this project's encoders, as input for the importer.

Integers are little-endian. A file consists of `u32 version = 1` followed by records of the form `u32 head | u32 CRC-32
of the payload | payload`. The head is the payload size; in clients.dat and subs.dat its highest byte is the record
type. Payloads are protobuf messages, encoded by hand in field order.
"""

import struct
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Self

VERSION = struct.pack("<I", 1)
EPOCH_NS = 1_700_000_000_000_000_000

ADD_CLIENT, DELETE_CLIENT = 1, 2
NEW_SUB, UPDATE_SUB, DELETE_SUB, ACK, SENT = 1, 2, 3, 4, 5


def varint(number: int) -> bytes:
    """Encode a varint: seven bits per byte, lowest first. A negative number is encoded as 64 bits, as in Go."""
    number &= (1 << 64) - 1
    out = b""
    while number >= 128:
        out += bytes([number % 128 + 128])
        number //= 128
    return out + bytes([number])


def protobuf(*values: int | str | bytes) -> bytes:
    """Encode the values as fields 1, 2, …, omitting zero and empty ones. Surrogates represent non-UTF-8 bytes."""
    out = b""
    for number, value in enumerate(values, 1):
        if not value:
            continue
        if isinstance(value, int):
            out += varint(number << 3) + varint(int(value))
        else:
            data = value.encode(errors="surrogateescape") if isinstance(value, str) else value
            out += varint(number << 3 | 2) + varint(len(data)) + data
    return out


def record(payload: bytes, kind: int = 0, crc: Callable[[bytes], int] = zlib.crc32) -> bytes:
    """Encode one record of a store file. `kind` is 0 in files without record types."""
    return struct.pack("<II", kind << 24 | len(payload), crc(payload)) + payload


def message(seq: int, channel: str, data: bytes = b"data", *, reply: str = "", time_ns: int = 0) -> bytes:
    """Encode a MsgProto. By default, timestamps are one millisecond apart."""
    return protobuf(seq, channel, reply, data, time_ns or EPOCH_NS + seq * 1_000_000)


def sequence(encoded: bytes) -> int:
    """Return the sequence number of an encoded message, which is its first field."""
    end = next(place for place, byte in enumerate(encoded[1:], 1) if byte < 128)
    return sum((byte & 127) << 7 * place for place, byte in enumerate(encoded[1 : end + 1]))


def sub_state(
    number: int,
    client: str,
    inbox: str,
    *,
    ack_inbox: str = "",
    group: str = "",
    durable: str = "",
    last_sent: int = 0,
    is_durable: bool | None = None,
    is_closed: bool = False,
    max_in_flight: int = 1024,
    ack_wait_s: int = 30,
) -> bytes:
    """Encode a SubState. The ack inbox defaults to `_INBOX.ack.<inbox>`.

    A durable queue group has the group name `durable:group`.
    """
    durability = bool(durable) if is_durable is None else is_durable
    numbers = (max_in_flight, ack_wait_s)
    inboxes = (inbox, ack_inbox or f"_INBOX.ack.{inbox}")
    return protobuf(number, client, group, *inboxes, *numbers, durable, last_sent, durability, is_closed)


class OriginalStore:
    """Builds the data directory of a stopped original server."""

    def __init__(
        self,
        directory: Path,
        cluster_id: str = "test-cluster",
        *,
        subject_id: str = "",
        node_id: str = "",
        crc: Callable[[bytes], int] = zlib.crc32,
    ) -> None:
        """Create an empty store. Its subjects end with `subject_id`, which was random in old standalone servers."""
        self.directory = directory
        self.crc = crc
        directory.mkdir(parents=True, exist_ok=True)
        (directory / ".rootdir.lck").touch()
        one = subject_id or cluster_id
        info = protobuf(
            cluster_id,
            f"_STAN.discover.{cluster_id}",
            *(f"_STAN.{name}.{one}" for name in ("pub", "sub", "unsub", "close", "subclose", "ack")),
            node_id,
        )
        (directory / "server.dat").write_bytes(VERSION + record(info, crc=crc))
        (directory / "clients.dat").write_bytes(VERSION)

    def client(self, client_id: str, heartbeat_inbox: str = "", conn_id: bytes = b"") -> Self:
        """Append the record of a client's registration."""
        payload = protobuf(client_id, heartbeat_inbox or f"_INBOX.hb.{client_id}", conn_id, 1, 5, 3)
        return self._append("clients.dat", ADD_CLIENT, payload)

    def client_gone(self, client_id: str) -> Self:
        """Append the record of a client's removal."""
        return self._append("clients.dat", DELETE_CLIENT, protobuf(client_id))

    def channel(self, name: str) -> OriginalChannel:
        """Return the channel, creating it if necessary."""
        return OriginalChannel(self, name)

    def _append(self, file: str, kind: int, payload: bytes) -> Self:
        with (self.directory / file).open("ab") as output:
            output.write(record(payload, kind, self.crc))
        return self


class OriginalChannel:
    """Builds one channel's directory: `subs.dat`, and the slices `msgs.<n>.dat` with their indexes."""

    def __init__(self, store: OriginalStore, name: str) -> None:
        self.name = name
        self.directory = store.directory / name
        self._store = store
        self.directory.mkdir(exist_ok=True)
        if not (self.directory / "subs.dat").exists():
            (self.directory / "subs.dat").write_bytes(VERSION)

    def slice(self, number: int, *messages: bytes, seqs: range | None = None, data: bytes = b"data") -> Self:
        """Add messages to slice `number`: encoded ones, or one for each of `seqs`."""
        path = self.directory / f"msgs.{number}.dat"
        index = self.directory / f"msgs.{number}.idx"
        if not path.exists():
            path.write_bytes(VERSION)
            index.write_bytes(VERSION)
        offset = path.stat().st_size
        payloads = [*messages, *(message(seq, self.name, data) for seq in seqs or ())]
        records = [record(one, crc=self._store.crc) for one in payloads]
        with path.open("ab") as output:
            output.write(b"".join(records))
        with index.open("ab") as output:
            for one, whole in zip(payloads, records, strict=True):
                entry = struct.pack("<QqqI", sequence(one), offset, 0, len(one))
                output.write(entry + struct.pack("<I", self._store.crc(entry)))
                offset += len(whole)
        return self

    def unindexed(self, number: int, content: bytes) -> Self:
        """Append unindexed data to slice `number`, as a killed server leaves it. The next server writes after it."""
        with (self.directory / f"msgs.{number}.dat").open("ab") as output:
            output.write(content)
        return self

    def subscription(self, number: int, client: str, inbox: str, **options: object) -> Self:
        """Append the record of a new subscription. `options` are passed to `sub_state`."""
        return self._sub(NEW_SUB, sub_state(number, client, inbox, **options))  # type: ignore[arg-type]

    def updated(self, number: int, client: str, inbox: str, **options: object) -> Self:
        """Append the record of a changed subscription."""
        return self._sub(UPDATE_SUB, sub_state(number, client, inbox, **options))  # type: ignore[arg-type]

    def deleted(self, number: int) -> Self:
        """Append the record of a subscription's removal."""
        return self._sub(DELETE_SUB, protobuf(number))

    def sent(self, number: int, *seqs: int) -> Self:
        """Append records of messages that were sent to a subscription."""
        for seq in seqs:
            self._sub(SENT, protobuf(number, seq))
        return self

    def acked(self, number: int, *seqs: int) -> Self:
        """Append records of messages that a subscription acknowledged."""
        for seq in seqs:
            self._sub(ACK, protobuf(number, seq))
        return self

    def _sub(self, kind: int, payload: bytes) -> Self:
        with (self.directory / "subs.dat").open("ab") as output:
            output.write(record(payload, kind, self._store.crc))
        return self
