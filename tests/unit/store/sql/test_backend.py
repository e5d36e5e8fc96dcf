"""Covers store/sql/backend.py on real databases: random logs, all options, and outages (O565, O567 to O569)."""

import threading
from collections import Counter
from random import Random

import psycopg
import pymysql
import pytest

from store.entries.operations import SetExtensionState
from store.errors import CorruptionError, DatabaseError, IdentityError, StoreError, UnreadableError, WriteError
from store.persistence.writer import THREAD_NAME
from store.sql import backend as module
from store.sql import rows
from store.sql.mysql import MysqlSession
from store.sql.postgres import PostgresSession
from store.sql.write import OtherWriterError
from tests.support.stores.databases import DRIVERS, created, new_server
from tests.support.stores.lock_conflicts import wait_until
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import SETUP, Host, fill, log_entry, no_op, opened
from tests.unit.store.places import Tables
from tests.unit.store.random_log import RandomLog

pytestmark = pytest.mark.slow

ENTRIES = 50
DEADLINE_S = 60.0


@pytest.mark.spec("O567", "O568", "O569")
@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("is_caching", [True, False])
def test_state_survives_restarts_with_any_log_and_options(driver, is_caching):
    random = Random(3)
    entries = RandomLog(random).extend(ENTRIES)
    with opened(None) as (model, _):
        for entry in entries:
            model.apply([entry])
        expected = digest(model)
    tables = Tables(driver, created(driver), is_caching=is_caching, bulk_insert_limit=5, max_open_conns=1)
    host = Host()
    store = host.open(tables, tail_max_bytes=0)
    for entry in entries:
        store.apply([entry])
        if random.random() < 0.2:
            store.flush()
        if random.random() < 0.1:
            store.close()
            store = host.open(tables, tail_max_bytes=0)
    assert digest(store) == expected
    store.close()
    assert host.fatal == []


@pytest.mark.spec("O701")
def test_older_release_refuses_a_database_in_which_newer_features_were_used(monkeypatch):
    """The older release would run without the positions of JetStream sources, and copy their streams again."""
    tables = Tables("postgres", created("postgres"))
    for index, operations in enumerate(
        (SETUP, [SetExtensionState(1, "k", b"1")], [SetExtensionState(1, "k", b"2")]), 1
    ):
        with opened(tables) as (store, _):
            store.apply([log_entry(index, operations)])
    monkeypatch.setattr(rows, "FEATURE_LEVEL", 3)
    with pytest.raises(IdentityError, match=r'[^)] \(requires feature level 4\)"'), opened(tables):
        pass


@pytest.mark.spec("O565")
def test_writes_resume_after_a_database_outage(monkeypatch):
    """Applied entries are written when the database is reachable again.

    Reads fail during the outage, and the caller retries them.
    """
    server = new_server("postgres")
    try:
        with opened(Tables("postgres", server.created()), tail_max_bytes=0) as (store, host):
            store.apply([log_entry(1, SETUP)])
            fill(store, 10)
            store.flush()
            channel = store.state.channels["foo"]
            server.kill()
            with pytest.raises(UnreadableError, match=r"^channel 1, sequence 1 cannot be read: sql: "):
                store.reads.read_messages(channel, 1, 1, 1000)
            fill(store, 10)
            is_up, is_over = threading.Event(), threading.Event()

            def restart():
                server.start()
                is_up.set()
                is_over.wait(DEADLINE_S)  # the database exits with the thread that started it

            timer = threading.Timer(0.5, restart)
            timer.start()
            store.flush()
            assert store.write_error == ""
            assert len(store.reads.read_messages(channel, 1, 99, 99999)[1]) == 20
            assert is_up.wait(DEADLINE_S)  # the store may reconnect before the starting thread notices
            server.kill()
            monkeypatch.setattr("store.store.WAIT_MAX_S", 0.5)
            store.apply([no_op(store.last_applied()[0] + 1)])
            with pytest.raises(StoreError, match=r"^sql: "):  # a read blocks the event loop, so it must fail
                store.flush()
            assert host.fatal == []
            is_over.set()
            timer.join()
    finally:
        server.remove()


@pytest.mark.spec("O565")
def test_reads_fail_at_once_while_the_database_is_known_to_hang(monkeypatch):
    """A read blocks the event loop, so the timeouts of many readers must not add up."""
    server = new_server("postgres")
    try:
        with opened(Tables("postgres", f"{server.created()} readTimeout=15s connect_timeout=5"), tail_max_bytes=0) as (
            store,
            _,
        ):
            store.apply([log_entry(1, SETUP)])
            fill(store, 10)
            store.flush()
            with server.paused(), monkeypatch.context() as patch:
                short = property(lambda _: 0.1, lambda *_: None)  # for open connections too, and only in this phase
                patch.setattr("store.sql.postgres._Connection.read_timeout_s", short)
                patch.setattr("store.sql.reader._sizes", lambda *_: pytest.fail("the database was queried"))
                wait_until(lambda: store.write_error != "")  # even without a write
                with pytest.raises(UnreadableError, match=r"^channel 1, sequence 1 cannot be read: sql: "):
                    store.reads.read_messages(store.state.channels["foo"], 1, 1, 1000)
            wait_until(lambda: store.write_error == "")
            assert len(store.reads.read_messages(store.state.channels["foo"], 1, 99, 99999)[1]) == 10
    finally:
        server.remove()


def test_second_writer_is_detected_and_not_overwritten():
    tables = Tables("postgres", created("postgres"))
    host = Host()
    store = host.open(tables)
    store.apply([log_entry(1, SETUP)])
    store.flush()
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute("UPDATE ServerInfo SET proto=%s", (b"",))
    database.close()
    store.apply([no_op(2)])
    host.run_until(lambda: bool(host.fatal))
    assert isinstance(host.fatal[0].reason, OtherWriterError)
    store.close()


@pytest.mark.spec("O534", "O632")
@pytest.mark.parametrize("driver", DRIVERS)
def test_reader_can_continue_after_missing_rows(driver):
    """On a cluster node they are damage."""
    tables = Tables(driver, created(driver), is_clustered=True)
    with opened(tables, tail_max_bytes=0) as (store, _):
        store.apply([log_entry(1, SETUP)])
        fill(store, 9)
        store.flush()
        database = tables.connect()
        with database.transaction() as connection:
            connection.execute("DELETE FROM Messages WHERE seq IN (%s, %s, %s)", (3, 4, 9))
        database.close()
        channel = store.state.channels["foo"]
        with pytest.raises(CorruptionError):
            store.reads.read_messages(channel, 3, 1, 1 << 20)
        assert [store.reads.next_block(channel, seq) for seq in (3, 4, 9)] == [5, 5, 10]


def test_transaction_is_not_repeated_if_the_reply_to_its_commit_is_lost(monkeypatch):
    real, failures = module.write, []

    def write(connection, batch, place, cipher):
        real(connection, batch, place, cipher)
        if batch.index == 2 and not failures:
            failures.append(batch.index)
            connection.commit()
            raise DatabaseError("COMMIT", "connection lost")

    monkeypatch.setattr(module, "write", write)
    with opened(Tables("postgres", created("postgres"))) as (store, host):
        store.apply([log_entry(1, SETUP)])
        fill(store, 10)
        store.flush()
        assert (failures, host.fatal) == ([2], [])
        assert len(store.reads.read_messages(store.state.channels["foo"], 1, 99, 99999)[1]) == 10


@pytest.mark.spec("O565")
@pytest.mark.parametrize(
    ("driver", "session", "lost"),
    [("postgres", PostgresSession, psycopg.OperationalError), ("mysql", MysqlSession, pymysql.err.OperationalError)],
)
def test_no_data_is_lost_if_the_database_connection_breaks_repeatedly(monkeypatch, driver, session, lost):
    """The connection breaks before or after the database has received a statement, including COMMIT."""
    calls, faults = Counter(), set()

    def breaking(real):
        name = real.__name__

        def call(self, *arguments, **options):
            if threading.current_thread().name != THREAD_NAME:
                return real(self, *arguments, **options)
            calls[name] += 1
            if calls[name] % 16 != 6:
                return real(self, *arguments, **options)
            faults.add(name)
            if calls[name] % 32 == 6:
                self.close()
                return real(self, *arguments, **options)
            real(self, *arguments, **options)
            self.close()
            raise lost("the answer was lost")

        return call

    for name in ("begin", "execute", "rows", "insert", "commit"):
        monkeypatch.setattr(session, name, breaking(getattr(session, name)))
    monkeypatch.setattr("store.sql.outage.PAUSE_MIN_S", 0.001)
    entries = RandomLog(Random(1)).extend(ENTRIES)
    tables = Tables(driver, created(driver))
    with opened(None) as (model, _), opened(tables, tail_max_bytes=0) as (store, host):
        for entry in entries:
            model.apply([entry])
            store.apply([entry])
            store.flush()
        assert {"execute", "commit"} <= faults
        assert host.fatal == []
        expected = digest(model)
    with opened(tables, tail_max_bytes=0) as (store, _):
        assert digest(store) == expected


def test_snapshot_installation_times_out_if_the_database_is_unreachable(monkeypatch, tmp_path):
    """Installing a snapshot blocks everything else, including the exit of the process."""
    monkeypatch.setattr(module, "WAIT_MAX_S", 0.5)
    with opened(tmp_path / "leader") as (leader, _):
        leader.apply([log_entry(1, SETUP)])
        leader.flush()
        (tmp_path / "copy").mkdir()
        leader.copy(tmp_path / "copy")
    server = new_server("postgres")
    tables = Tables("postgres", server.created())
    store = Host().open(tables)
    try:
        prepared = store.prepare(tmp_path / "copy")
        server.kill()
        with pytest.raises(WriteError, match="cannot connect to"):
            store.install(prepared)
    finally:
        store.close()
        server.remove()
