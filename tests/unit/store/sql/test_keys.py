"""Covers store/sql/keys.py and encrypted rows on real databases: their contents, and which keys decrypt them."""

from contextlib import ExitStack

import pytest

from store.encryption.ciphers import Cipher
from store.lmdb.environment import DATA_FILE
from tests.support.original.tables import fill_as_original, message
from tests.support.stores.databases import DRIVERS, created
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import SETUP, fill, log_entry, messages, no_op, opened
from tests.unit.store.places import Tables
from tests.unit.store.sql.encrypted_tables import REQUIRED, WRONG, key, refused

pytestmark = pytest.mark.slow


@pytest.fixture(params=DRIVERS)
def tables(request):
    return Tables(request.param, created(request.param))


@pytest.mark.spec("O511", "O574", "O576-O578")
def test_old_rows_stay_readable_when_keys_and_ciphers_change(tables):
    with opened(tables) as (store, _):
        store.apply([log_entry(1, SETUP)])
        fill(store, 10)
    given = (
        key(b"a"),
        key(b"b", b"x", b"a", cipher=Cipher.CHACHA),
        key(b"b", must_encrypt=None),
        key(b"b", must_encrypt=False),
        key(b"b"),
    )
    for number, operator_key in enumerate(given, 1):
        with opened(tables._replace(operator_key=operator_key), tail_max_bytes=0) as (store, _):
            fill(store, 10)
            expected = digest(store)
            assert operator_key.must_encrypt is (number != 4)
    refused(tables, REQUIRED, None)
    refused(tables, WRONG, key(b"a"))
    with opened(tables._replace(operator_key=key(b"c", b"b"))):
        pass
    with opened(tables._replace(operator_key=key(b"c")), tail_max_bytes=0) as (store, _):
        assert digest(store) == expected
        channel = store.state.channels["foo"]
        assert channel.total_bytes == sum(map(len, messages(1, 60)))
        assert store.reads.read_messages(channel, 1, 99, 99999) == (1, messages(1, 60))
    database = tables.connect()
    with database.transaction() as connection:
        rows = [bytes(data) for (data,) in connection.rows("SELECT data FROM Messages ORDER BY seq")]
    database.close()
    assert [at for at, (row, encoded) in enumerate(zip(rows, messages(1, 60), strict=True)) if encoded == row] == [
        *range(10),
        *range(40, 50),
    ]


@pytest.mark.spec("O562", "O576", "O577")
def test_database_encrypted_by_the_original_opens_with_its_key(tables):
    database = tables.connect()
    fill_as_original(database, "a")
    database.close()
    plain = [message(seq) for seq in range(3, 9)]
    refused(tables, REQUIRED, None)
    refused(tables, WRONG, key(b"b"))
    with opened(tables._replace(operator_key=key(b"b", b"a", must_encrypt=None))) as (store, _):
        channel = store.state.channels["foo"]
        assert store.reads.read_messages(channel, 1, 99, 99999) == (3, plain)
        store.apply([no_op(1)])
        fill(store, 1)
    refused(tables, WRONG, key(b"a"))
    with opened(tables._replace(operator_key=key(b"b", must_encrypt=False))) as (store, _):
        fill(store, 1)
    with opened(tables._replace(operator_key=key(b"b")), tail_max_bytes=0) as (store, _):
        channel = store.state.channels["foo"]
        assert store.reads.read_messages(channel, 1, 99, 99999) == (3, [*plain, *messages(9, 2)])


@pytest.mark.spec("O521", "O579")
def test_snapshots_install_across_stores_and_keys_without_plain_text_on_disk(tables, tmp_path):
    places = tables._replace(operator_key=key(b"sql")), tmp_path / "file", Tables(tables.driver, created(tables.driver))
    (tmp_path / "file").mkdir()
    with ExitStack() as stack:
        sql, file, plain = (
            stack.enter_context(opened(place, operator_key=None if place is not places[1] else key(b"file")))[0]
            for place in places
        )
        sql.apply([log_entry(1, SETUP)])
        for number, (source, target) in enumerate(((sql, file), (file, sql), (sql, plain), (plain, sql)), 1):
            fill(source, 10)
            source.flush()
            directory = tmp_path / str(number)
            directory.mkdir()
            source.copy(directory)
            is_plain = messages(1, 1)[0] in (directory / DATA_FILE).read_bytes()
            assert is_plain is (source is plain)
            target.install(target.prepare(directory, source.copy_key()))
            assert digest(target) == digest(source)
            channel = target.state.channels["foo"]
            assert target.reads.read_messages(channel, 1, 99, 99999) == (1, messages(1, 10 * number))
    database = tables.connect()
    with database.transaction() as connection:
        assert not any(b"\1" * 7 in bytes(data) for (data,) in connection.rows("SELECT data FROM Messages"))
    database.close()


@pytest.mark.spec("O561")
def test_largest_message_fits_its_column_when_encrypted():
    tables = Tables("mysql", created("mysql"))
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute("ALTER TABLE Messages MODIFY data BLOB")
    database.close()
    with opened(tables) as (store, _):
        largest = store.message_max_bytes
    with opened(tables._replace(operator_key=key(b"a"))) as (store, host):
        store.apply([log_entry(1, SETUP)])
        fill(store, 1, size=largest - len(messages(1, 1, size=largest)[0]) + largest)
        store.flush()
        assert (store.state.channels["foo"].total_bytes, host.fatal) == (largest, [])
