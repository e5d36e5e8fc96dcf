"""Writes SQL rows as the original writes them, without this project's encoders (O561)."""

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final, Self

import psycopg
import pymysql

from store.encryption.payloads import PayloadCipher
from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.original.store import protobuf, sub_state
from tests.support.stores.lock_conflicts import wait_until

STATEMENTS: Final = 52
"""The number of statements that the original prepares at startup."""


def record(**fields: int | bytes) -> bytes:
    """Encode a protobuf message: `f3=b"x"` is field 3. Numbers are varints, and other values are length-delimited."""
    data = bytearray()
    for name, value in fields.items():
        number = int(name[1:])
        if not value:
            continue  # as proto3 does
        if isinstance(value, int):
            data += varint(number << 3) + varint(value)
        else:
            data += varint(number << 3 | 2) + varint(len(value)) + value
    return bytes(data)


def varint(value: int) -> bytes:
    data = bytearray()
    while value > 127:
        data.append(value & 127 | 128)
        value >>= 7
    return bytes([*data, value])


def message(seq: int, cipher: PayloadCipher | None = None) -> bytes:
    """Encode a MsgProto of the channel foo, with its data encrypted if `cipher` is given."""
    data = f"m{seq}".encode()
    return record(f1=seq, f2=b"foo", f4=data if cipher is None else cipher.seal("foo", data), f5=1000 + seq)


INFO = record(
    f1=b"test-cluster",
    f2=b"_STAN.discover.test-cluster",
    f3=b"_STAN.pub.Xy",
    f4=b"_STAN.sub.Xy",
    f5=b"_STAN.unsub.Xy",
    f6=b"_STAN.close.Xy",
    f7=b"_STAN.subclose.Xy",
)
"""The server info of a standalone server, from a version whose subjects did not contain the cluster ID."""


def sub(
    number: int,
    client: bytes,
    *,
    inboxes: int = 0,
    last_sent: int = 0,
    durable: bytes = b"",
    group: bytes = b"",
    is_durable: int = 0,
    is_closed: int = 0,
) -> bytes:
    """Encode a subscription's record, as the original stores it in the column `proto`."""
    return record(
        f1=number,
        f2=client,
        f3=group,
        f4=f"_INBOX.messages{inboxes or number}".encode(),
        f5=f"_INBOX.acks{inboxes or number}".encode(),
        f6=10,
        f7=30,
        f8=durable,
        f9=last_sent,
        f10=is_durable,
        f11=is_closed,
    )


def array(*seqs: int) -> bytes:
    """Encode an array as stored in the columns `pending` and `acks`."""
    return json.dumps(seqs).encode()


def fill_as_original(database: Database, key: str = "") -> None:
    """Fill the database as the original leaves it, with connected clients and both encodings of pending messages.

    With `key`, the messages are encrypted.
    """
    cipher = PayloadCipher(key) if key else None
    if cipher is not None:
        cipher.begin("foo", b"rand" + (3).to_bytes(8))
    with database.transaction() as connection:
        connection.insert("ServerInfo", ("id", "proto", "version"), [("test-cluster", INFO, 1)])
        clients = [("old", "hb.old", None), ("me", "hb.me", record(f1=b"me", f2=b"hb.me", f3=b"conn", f4=1))]
        connection.insert("Clients", ("id", "hbinbox", "proto"), clients)
        connection.insert(
            "Channels",
            ("id", "name", "maxseq", "maxmsgs", "maxbytes", "maxage", "deleted"),
            [(1, "foo", 0, 1000, 0, 0, False), (2, "bar", 20, 0, 5, 7, False), (3, "gone", 0, 0, 0, 0, True)],
        )
        messages = [(seq, message(seq, cipher)) for seq in range(3, 9)]
        rows = [(1, seq, 1000 + seq, len(data), data) for seq, data in messages]
        connection.insert("Messages", ("id", "seq", "timestamp", "size", "data"), [*rows, (3, 1, 1, 1, b"x")])
        connection.insert(
            "Subscriptions",
            ("id", "subid", "lastsent", "proto", "deleted"),
            [
                (1, 1, 0, sub(1, b"me", durable=b"dur", is_durable=1, last_sent=2), False),
                (1, 2, 8, sub(2, b"me"), False),
                (1, 3, 5, sub(3, b"me", group=b"d:g", is_durable=1), False),
                (1, 4, 0, sub(4, b"ghost", group=b"d:g", is_durable=1), False),
                (2, 5, 0, sub(5, b"", group=b"x:y", is_durable=1, is_closed=1, last_sent=20), False),
                (1, 6, 0, sub(6, b"me", group=b"plain"), False),
                (1, 7, 0, sub(7, b"me"), True),
            ],
        )
        connection.insert(
            "SubsPending",
            ("subid", "row", "seq", "lastsent", "pending", "acks"),
            [
                (1, 1, 0, 6, array(5, 3, 6, 4), None),  # cached
                (1, 2, 0, 7, array(7), array(4, 5)),
                (3, 5, 3, 0, None, None),  # not cached
                (4, 6, 5, 0, None, None),
                (2, 9, 8, 0, None, None),
            ],
        )


@contextmanager
def original_at_work(driver: str, source: str, statement: str = "COMMIT") -> Iterator[int]:
    """Simulate a running original server, which the database sees as a session with many prepared statements.

    Yields the session's ID. For PostgreSQL, `statement` is the last statement that the session ran.
    """
    if driver == "postgres":
        with psycopg.connect(source, autocommit=True) as session:
            session_id = session.info.backend_pid
            session.execute(statement.encode())
            yield session_id
    else:
        arguments = {**parse_source(driver, source).arguments}
        with (
            pymysql.connect(**arguments, ssl_disabled=True) as connection,  # type: ignore[arg-type]
            connection.cursor() as cursor,
        ):
            session_id = connection.thread_id()
            for number in range(STATEMENTS):
                cursor.execute(f"PREPARE s{number} FROM 'SELECT COALESCE(MAX(seq), 0) FROM Messages WHERE id=?'")
            yield session_id
    wait_session_closed(driver, source, session_id)


def wait_session_closed(driver: str, source: str, session_id: int) -> None:
    """Wait until the database no longer lists a session. Neither a disconnect nor a kill waits for that."""
    sessions = "SELECT pid FROM pg_stat_activity" if driver == "postgres" else "SHOW PROCESSLIST"

    def is_closed() -> bool:
        with database.transaction() as connection:
            return all(row[0] != session_id for row in connection.rows(sessions))

    with closing(Database.connect(parse_source(driver, source))) as database:
        wait_until(is_closed)


class OriginalTables:
    """Builds the database of a stopped original server, with the same interface as `OriginalStore`."""

    def __init__(self, database: Database, cluster_id: str = "test-cluster", *, node_id: str = "") -> None:
        self._database = database
        self._channel_ids: dict[str, int] = {}
        names = ("discover", "pub", "sub", "unsub", "close", "subclose", "ack")
        info = protobuf(cluster_id, *(f"_STAN.{name}.{cluster_id}" for name in names), node_id)
        self.insert("ServerInfo", {"id": cluster_id, "proto": info, "version": 1})

    def client(self, client_id: str, heartbeat_inbox: str, conn_id: bytes) -> Self:
        """Insert the row of a registered client."""
        proto = protobuf(client_id, heartbeat_inbox, conn_id, 1, 5, 3)
        return self.insert("Clients", {"id": client_id, "hbinbox": heartbeat_inbox, "proto": proto})

    def channel(self, name: str) -> OriginalRows:
        """Insert the row of a new channel, and return a builder for its contents."""
        number = self._channel_ids[name] = len(self._channel_ids) + 1
        self.insert("Channels", {"id": number, "name": name})
        return OriginalRows(self, number)

    def insert(self, table: str, *rows: dict[str, object]) -> Self:
        """Add rows with the same columns."""
        with self._database.transaction() as connection:
            connection.insert(table, tuple(rows[0]), [tuple(row.values()) for row in rows])
        return self


class OriginalRows:
    """Builds the message and subscription rows of one channel."""

    def __init__(self, tables: OriginalTables, number: int) -> None:
        self._tables = tables
        self._number = number

    def slice(self, first_seq: int, *messages: bytes) -> Self:
        """Add encoded messages."""
        rows = [
            {"id": self._number, "seq": seq, "timestamp": seq, "size": len(data), "data": data}
            for seq, data in enumerate(messages, first_seq)
        ]
        self._tables.insert("Messages", *rows)
        return self

    def subscription(self, number: int, client: str, inbox: str, **options: object) -> Self:
        """Insert the row of a subscription. `options` are passed to `sub_state`."""
        proto = sub_state(number, client, inbox, **options)  # type: ignore[arg-type]
        self._tables.insert("Subscriptions", {"id": self._number, "subid": number, "proto": proto})
        return self

    def sent(self, number: int, *seqs: int) -> Self:
        """Insert a row of messages that were sent to a subscription and are not acknowledged."""
        if seqs:
            self._tables.insert(
                "SubsPending", {"subid": number, "row": 1, "lastsent": max(seqs), "pending": array(*seqs)}
            )
        return self
