"""Encrypts or decrypts the messages already in a database, at the operator's request, while no server is using it.

Rows are rewritten in chunks, one transaction each, so an interrupted conversion can be resumed. All keys are kept until
the last row has been converted.
"""

from collections.abc import Callable
from typing import Final, cast

from store.encryption.operator_key import OperatorKey
from store.sql import opening
from store.sql import rows_pb2 as pb
from store.sql.database import Connection, Database
from store.sql.keys import drop_old_keys, open_encryption
from store.sql.lock_row import LockRow
from store.sql.reader import fitting_count
from store.sql.sealing import RowCipher
from store.sql.survey import count_all
from store.sql.write import REPLACE_INFO

CHUNK_ROWS: Final = 512
"""Maximum rows per UPDATE. It is small, as the statement has one CASE branch per row, and scans them for each row."""


def convert(
    database: Database,
    lock: LockRow,
    operator_key: OperatorKey,
    report: Callable[[int, int], None] = lambda _done, _total: None,
) -> None:
    """Rewrite every payload in `database`, encrypted with the newest key or unencrypted, as `operator_key` specifies.

    The caller must hold `lock`. `report` is called with the number of bytes processed and the total.

    Raises EncryptionKeyError before anything is changed. Also raises CorruptionError, LockLostError and DatabaseError,
    in which case the chunks already converted stay converted.
    """
    # The new key is stored before any row uses it.
    encryption = _update_info(database, lock, lambda info: open_encryption(info, operator_key, ()))
    if encryption is None:
        return
    with database.transaction() as connection:
        channels = count_all(connection)
    done, total = 0, sum(channel.total_bytes for channel in channels.values())
    for channel_id, channel in channels.items():
        position: int | None = channel.first_seq
        while position is not None:
            with database.transaction() as connection:
                position, chunk_bytes = _convert_chunk(connection, lock, encryption.rows, channel_id, position)
            done += chunk_bytes
            report(done, total)

    # Decrypting the original's rows takes a second pass (see `drop_old_keys`).
    if not _update_info(database, lock, lambda info: drop_old_keys(info, operator_key)):
        convert(database, lock, operator_key, report)


def _update_info[T](database: Database, lock: LockRow, change: Callable[[pb.ServerInfo], T]) -> T:
    """Apply `change` to the ServerInfo record, store the modified record, and return the result of `change`."""
    with database.transaction() as connection:
        stored = opening.read_info(connection, database.place)
        assert stored is not None
        result = change(stored.info)
        connection.execute(REPLACE_INFO, (stored.info.SerializeToString(), stored.info_bytes))
        lock.confirm(connection)
        return result


def _convert_chunk(
    connection: Connection, lock: LockRow, cipher: RowCipher, channel_id: int, first_seq: int
) -> tuple[int | None, int]:
    """Convert one chunk of the channel's messages, starting at `first_seq`.

    Return the first sequence of the next chunk, or None if the channel is finished, and the number of bytes processed.
    """
    size_rows = connection.rows(
        "SELECT seq, size FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq LIMIT %s",
        (channel_id, first_seq, CHUNK_ROWS),
    )
    if not size_rows:
        return None, 0
    sizes = [cast("int", size) for _, size in size_rows]
    count = fitting_count(sizes)
    last_seq = cast("int", size_rows[count - 1][0])
    rows = connection.rows(
        "SELECT seq, data FROM Messages WHERE id=%s AND seq>=%s AND seq<=%s", (channel_id, first_seq, last_seq)
    )
    messages = ((seq, bytes(cast("bytes", data))) for seq, data in rows)
    before = {seq: data for seq, data in messages if not cipher.is_current(data)}
    if before:
        after = cipher.to_rows(cipher.from_rows(list(before.values())))
        changed = [(seq, row) for (seq, data), row in zip(before.items(), after, strict=True) if row != data]
        _replace(connection, channel_id, changed)
        lock.confirm(connection)
    return last_seq + 1, sum(sizes[:count])


def _replace(connection: Connection, channel_id: int, rows: list[tuple[object, bytes]]) -> None:
    """Update the data column from (sequence, data) pairs, in one statement that works in PostgreSQL and MySQL."""
    if rows:
        cases, placeholders = " WHEN %s THEN %s" * len(rows), ",".join(["%s"] * len(rows))
        connection.execute(
            f"UPDATE Messages SET data=CASE seq{cases} END"  # noqa: S608  only placeholders
            f" WHERE id=%s AND seq IN ({placeholders})",
            [*(value for row in rows for value in row), channel_id, *(seq for seq, _ in rows)],
        )
