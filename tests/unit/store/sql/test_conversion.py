"""Covers store/sql/conversion.py on real databases: all kinds of rows, interruption at any point, and damage."""

from itertools import count

import pytest

from store.encryption.ciphers import Cipher
from store.encryption.payloads import PayloadCipher
from store.entries.message import is_lost, lost
from store.errors import CorruptionError
from store.sql.conversion import CHUNK_ROWS, convert
from store.sql.lock_keeper import LockKeeper
from store.sql.sealing import ENCRYPTED
from tests.support.original.tables import fill_as_original
from tests.support.original.tables import message as original
from tests.support.stores.databases import DRIVERS, created
from tests.unit.store.builders import START_NS, append, fill, log_entry, message, messages, no_op, opened
from tests.unit.store.places import Tables
from tests.unit.store.sql.encrypted_tables import LOOKS, REQUIRED, WRONG, info_of, key, refused

pytestmark = pytest.mark.slow

PLAIN = [
    *(original(seq) for seq in range(3, 9)),
    *messages(9, CHUNK_ROWS),
    message(CHUNK_ROWS + 9, data=LOOKS),
    lost(START_NS),
    message(CHUNK_ROWS + 11, data=b""),
    message(CHUNK_ROWS + 12, data=bytes(300_000)),
    message(CHUNK_ROWS + 13),
]
"""Messages of all kinds, enough for several conversion steps."""


@pytest.fixture(params=DRIVERS)
def tables(request):
    """Return a database whose rows are partly encrypted by the original, partly with another key, and partly plain."""
    tables = Tables(request.param, created(request.param))
    database = tables.connect()
    fill_as_original(database, "a")
    database.close()
    with opened(tables._replace(operator_key=key(b"b", b"a"))) as (store, _):
        store.apply([no_op(1)])
        fill(store, 100)
    with opened(tables._replace(operator_key=key(b"b", must_encrypt=False))) as (store, _):
        fill(store, CHUNK_ROWS - 100)
        operation, block = append(1, CHUNK_ROWS + 9, PLAIN[-5:])
        store.apply([log_entry(store.last_applied()[0] + 1, [operation], [block])])
    return tables


def converted(tables, given, report=lambda _done, _total: None):
    """Convert the database under its lock, as the admin command does."""
    database = tables.connect()
    keeper = LockKeeper(database, print)
    keeper.take()
    try:
        convert(database, keeper.lock_row, given, report)
    finally:
        keeper.release()
        database.close()


def rows_of(tables):
    """Return the stored message rows of channel `foo`."""
    database = tables.connect()
    with database.transaction() as connection:
        rows = [bytes(data) for (data,) in connection.rows("SELECT data FROM Messages WHERE id=1 ORDER BY seq")]
    database.close()
    return rows


def check_content(tables, given):
    """Check that a server with this key can read all messages."""
    with opened(tables._replace(operator_key=given)) as (store, _):
        channel = store.state.channels["foo"]
        found, seq = [], channel.first_seq
        while seq <= channel.last_seq:
            seq, some = store.reads.read_messages(channel, seq, 9999, 1 << 30)
            found += some
            seq += len(some)
        assert found == [encoded for encoded in PLAIN if not is_lost(encoded)]


@pytest.mark.spec("O574-O577", "O580")
def test_conversion_encrypts_all_rows_with_the_new_key_or_decrypts_them(tables):
    for wrong in (key(b"a"), key(b"a", must_encrypt=False)):
        before = info_of(tables), rows_of(tables)
        with pytest.raises(Exception, match=WRONG):
            converted(tables, wrong)
        assert (info_of(tables), rows_of(tables)) == before
    progress = []
    converted(tables, key(b"c", b"b"), lambda *report: progress.append(report))
    assert progress == sorted(progress)
    assert progress[-1][0] == progress[-1][1] > 300_000
    rows = rows_of(tables)
    cipher = PayloadCipher("c")
    assert all(row.endswith(ENCRYPTED) or row == plain for row, plain in zip(rows, PLAIN, strict=True))
    assert [row for row in rows if not row.endswith(ENCRYPTED)] == [PLAIN[-4], PLAIN[-3]]
    assert cipher.open("foo", rows[0][rows[0].index(b'"') + 2 : -3 - 3]) == b"m3"
    refused(tables, WRONG, key(b"b"))
    refused(tables, REQUIRED, None)
    check_content(tables, key(b"c"))
    converted(tables, key(b"c"))
    assert rows_of(tables) == rows
    converted(tables, key(b"c", cipher=Cipher.CHACHA))
    assert not [row for row in rows_of(tables) if row in rows and row.endswith(ENCRYPTED)]
    converted(tables, key(b"c", must_encrypt=False))
    assert rows_of(tables) == PLAIN
    check_content(tables, None)
    converted(tables, key(b"d", must_encrypt=False))
    assert rows_of(tables) == PLAIN


@pytest.mark.parametrize("must_encrypt", [True, False])
def test_interrupted_conversion_leaves_a_usable_database_and_resumes(tables, must_encrypt):
    for last in count(1):
        reports = count(1)

        def interrupt(_done, _total, reports=reports, last=last):
            if next(reports) == last:
                raise KeyboardInterrupt

        try:
            converted(tables, key(b"c", b"b", must_encrypt=must_encrypt), interrupt)
        except KeyboardInterrupt:
            check_content(tables, key(b"c", b"b", must_encrypt=must_encrypt))
        else:
            break
    assert last > 4
    check_content(tables, key(b"c") if must_encrypt else None)
    assert (rows_of(tables) == PLAIN) is not must_encrypt


def test_damaged_row_is_reported_and_left_unchanged(tables):
    database = tables.connect()
    row = rows_of(tables)[60]
    damaged = row[:30] + bytes([row[30] ^ 1]) + row[31:]
    with database.transaction() as connection:
        connection.execute("UPDATE Messages SET data=%s WHERE id=1 AND seq=63", (damaged,))
    database.close()
    for given in (key(b"c", b"b"), key(b"c"), key(b"c", must_encrypt=False)):
        with pytest.raises(CorruptionError, match="channel foo, sequence 63 is damaged"):
            converted(tables, given)
    assert rows_of(tables)[60] == damaged
    with opened(tables._replace(operator_key=key(b"c"))) as (store, _):
        channel = store.state.channels["foo"]
        assert store.reads.read_messages(channel, 64, 9999, 1 << 30)[1][:9] == PLAIN[61:70]
