"""No statement reads a whole channel or table to find a few rows, according to the database's own query log.

MySQL and MariaDB choose different plans, so `tools/check --all mysql` runs this module on MySQL too.
"""

import ast
import re
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from store.entries.operations import CreateChannel, DeleteChannel, Expire, Limits, SetLimits
from store.errors import GapError
from store.lmdb.environment import StoreIdentity
from store.sql import chunked, conversion, opening, purge, sessions, sizes, survey, transfer
from store.sql.collect import RowBatch
from store.sql.lock_keeper import LockKeeper
from store.sql.reader import TableReader
from store.sql.write import write
from tests.support.stores.databases import created, new_server
from tests.unit.store.builders import IDENTITY, SETUP, START_NS, UNLIMITED, connect, fill, opened, subscribe
from tests.unit.store.places import Tables
from tests.unit.store.sql.encrypted_tables import info_of, key
from tests.unit.store.sql.steps import apply, execute, wait_for, wait_until_read

pytestmark = pytest.mark.slow

ROWS = 1000
"""The number of channels, clients and subscriptions, and of the messages in each of the first three channels."""

CHUNK_ROWS = 100

STARTUP_SCANS = (
    "SELECT id FROM Channels WHERE deleted=TRUE",
    "SELECT COALESCE(MAX(subid), 0) FROM Subscriptions",
    *sessions.ACTIVITY_QUERIES,
)
"""These run only at startup, on tables that the server then loads completely anyway."""

READS_GROWING_TABLE = re.compile(r"(FROM|UPDATE) (Messages|Channels|Clients|Subscriptions|SubsPending)\b")


class Statement(NamedTuple):
    text: str
    rows_examined: int
    rows_sent: int


def query(tables, statement):
    with closing(tables.connect()) as database, database.transaction() as connection:
        return connection.rows(statement)


def populate(tables):
    with opened(tables) as (store, _):
        apply(store, *SETUP)
        for number in range(2, ROWS + 1):
            channel = CreateChannel(number, f"c{number}", UNLIMITED)
            apply(store, channel, connect(f"client{number}"), subscribe(number))
        for number in (1, 2, 3):
            fill(store, ROWS, channel_id=number)

    # One subscription has many pending messages, and one message is pending for many subscriptions.
    pending = [f"(2, {seq}, {seq})" for seq in range(1, ROWS + 1)]
    pending += [f"({number}, 1, 50)" for number in range(3, ROWS + 1)]
    execute(tables, f'INSERT INTO SubsPending (subid, "row", seq) VALUES {",".join(pending)}')
    execute(tables, "ANALYZE TABLE Messages, Channels, Clients, Subscriptions, SubsPending")


def remove_messages(tables):
    with opened(tables) as (store, _):
        apply(store, Expire(1, 10))
        wait_until_read()
        # The writer does not know this subscription, so the purge must delete it.
        execute(tables, f"INSERT INTO Subscriptions (id, subid) VALUES (3, {ROWS + 1})")
        apply(store, Expire(2, ROWS // 2), SetLimits(2, Limits(ROWS, 0, 0)), DeleteChannel(3))
        store.flush()
        wait_for(lambda: query(tables, "SELECT name FROM Channels WHERE id=3"), [])


def read_around_a_gap(tables):
    execute(tables, "DELETE FROM Messages WHERE id=1 AND seq=500")
    with opened(tables) as (store, _), closing(tables.connect()) as database:
        reader = TableReader(database, LockKeeper(database, print), is_clustered=False)
        reader.start_from(store.state)
        for seq in (10, 501, ROWS):
            reader.block_from(1, seq, 4096)
            reader.first_at_or_after(1, range(10, ROWS + 1), START_NS + seq)
        with pytest.raises(GapError):
            reader.block_from(1, 500, 4096)
        wait_until_read()


def take_over_from_the_original(tables):
    with closing(tables.connect()) as database, database.transaction() as connection:
        sessions.activity_markers(connection)
        stored = opening.read_info(connection, database.place)
        list(opening.original_messages(connection, database.place, stored))
        opening.fill_gaps(
            connection, opening.read_rows(connection, database.place, stored, must_count=opening.always_count)
        )


def export_and_encrypt(tables, directory):
    with closing(tables.connect()) as database:
        transfer.export(database, directory, StoreIdentity(*IDENTITY.values()))
        keeper = LockKeeper(database, print)
        keeper.take()
        try:
            conversion.convert(database, keeper.lock_row, key(b"a"))
        finally:
            keeper.release()


def acknowledge_and_unsubscribe(tables):
    info = info_of(tables)
    batch = RowBatch(0, 0, info, info, removed_clients=["client5", "client6"], removed_subscriptions={1: [5, 6]})
    batch.last_sent.append((1, 2, ROWS))
    batch.pending.removed.update((5, 6))
    batch.pending.acked.update({2: [50, 700, 701], 7: [50]})
    with closing(tables.connect()) as database, database.transaction() as connection:
        write(connection, batch, database.place)


@pytest.fixture(scope="module", params=["mysql"])
def statements(request, tmp_path_factory):
    """Use every part of the store, and return the statements that have read the tables that can grow."""
    server = new_server(request.param, "--slow-query-log", "--log-output=TABLE", "--long-query-time=0")
    try:
        tables = Tables(request.param, server.created(), is_caching=False)
        with pytest.MonkeyPatch.context() as patch:
            for module in (chunked, conversion, opening):
                patch.setattr(module, "CHUNK_ROWS", CHUNK_ROWS)
            patch.setattr(purge, "STEP_ROWS", CHUNK_ROWS)
            patch.setattr(sizes, "SCAN_DELAY_S", 0)
            populate(tables)
            remove_messages(tables)
            read_around_a_gap(tables)
            take_over_from_the_original(tables)
            export_and_encrypt(tables, tmp_path_factory.mktemp("export"))
            acknowledge_and_unsubscribe(tables)
        log = query(tables, "SELECT CONVERT(sql_text USING latin1), rows_examined, rows_sent FROM mysql.slow_log")
    finally:
        server.remove()
    return [Statement(*row) for row in log if READS_GROWING_TABLE.search(row[0])]


@pytest.mark.spec("O563")
def test_no_statement_examines_many_more_rows_than_it_needs(statements):
    """A statement that grows with a table would exceed `readTimeout` at every attempt."""
    # A row counts twice if it passes through a temporary table.
    wasteful = [
        f"{each.rows_examined} rows: {each.text[:200]}"
        for each in statements
        if each.rows_examined > 2 * max(each.rows_sent, CHUNK_ROWS) and each.text not in STARTUP_SCANS
    ]
    assert not wasteful, "\n".join(wasteful)


def test_every_statement_in_the_source_was_checked(statements):
    """If this fails for a new statement, add a step that runs it to the fixture."""
    fragments = {
        node.value
        for path in Path(survey.__file__).parent.glob("*.py")
        for node in ast.walk(ast.parse(path.read_bytes()))
        if isinstance(node, ast.Constant) and READS_GROWING_TABLE.search(str(node.value))
    }
    log = "\n".join(each.text for each in statements)
    unchecked = {each for each in fragments if not re.search(re.escape(each).replace("%s", r"\S+"), log)}
    only_for_postgres = {"FROM Messages WHERE Messages.id=Channels.id ORDER BY seq ", ") FROM Channels WHERE id IN"}
    assert unchecked == only_for_postgres


def rows_read(connection):
    return sum(int(count) for _, count in connection.rows("SHOW SESSION STATUS LIKE 'Handler_read%'"))


def test_mysql_uses_the_primary_key_if_timestamps_repeat():
    """The timestamp index also has the columns of the primary key, so it covers some queries."""
    with closing(Tables("mysql", created("mysql")).connect()) as database, database.transaction() as connection:
        rows = [(1, seq, START_NS) for seq in range(1, 10_001)]
        rows += [(number, 1, START_NS) for number in range(2, ROWS + 1)]
        connection.insert("Messages", ("id", "seq", "timestamp"), rows)
        connection.execute("ANALYZE TABLE Messages")

        before = rows_read(connection)
        survey.find_newest(connection, (1, 2))
        connection.rows(survey.OLDEST, (1, 5000))
        connection.rows(opening.NEXT_MESSAGES, (1, 5000, ROWS))
        assert rows_read(connection) - before < 2 * ROWS
