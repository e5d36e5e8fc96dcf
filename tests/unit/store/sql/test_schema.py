"""The SQL files with which administrators create and drop the tables."""

import pytest

from store.sql.database import Connection, Database
from store.sql.source import parse_source
from tests.support.stores.databases import DRIVERS, SCHEMA, created

pytestmark = pytest.mark.slow

TABLES = {
    "ServerInfo": "uniquerow id proto version",
    "Clients": "id hbinbox proto",
    "Channels": "id name maxseq maxmsgs maxbytes maxage deleted",
    "Messages": "id seq timestamp size data",
    "Subscriptions": "id subid lastsent proto deleted",
    "SubsPending": "subid row seq lastsent pending acks",
    "StoreLock": "uniquerow id tick",
}
"""Columns in their order. Source: O561."""
UNSIGNED = {"seq", "maxseq", "subid", "lastsent", "row", "tick"}
COLUMNS = {
    "postgres": "SELECT table_name, column_name, data_type FROM information_schema.columns"
    " WHERE table_schema='public' ORDER BY table_name, ordinal_position",
    "mysql": "SELECT table_name, column_name, column_type FROM information_schema.columns"
    " WHERE table_schema=DATABASE() ORDER BY table_name, ordinal_position",
}


def run(connection: Connection, name: str) -> None:
    """Execute each statement of a schema file."""
    for statement in (SCHEMA / name).read_text(encoding="utf-8").split(";\n"):
        if statement.strip():
            connection.execute(statement)


@pytest.mark.spec("O560-O562")
@pytest.mark.parametrize("driver", DRIVERS)
def test_schema_files_create_and_drop_the_originals_tables(driver: str) -> None:
    database = Database.connect(parse_source(driver, created(driver, has_tables=False)))
    for _ in range(2):
        with database.transaction() as connection:
            run(connection, f"{driver}.sql")
            found: dict[str, list[str]] = {}
            for table, column, kind in connection.rows(COLUMNS[driver]):
                found.setdefault(str(table), []).append(str(column))
                if driver == "mysql":
                    assert str(kind).endswith("unsigned") == (column in UNSIGNED)
                    assert kind not in ("blob", "mediumblob")  # a message can exceed 64 KiB
            expected = {name: columns.split() for name, columns in TABLES.items()}
            if driver == "postgres":
                expected = {name.lower(): columns for name, columns in expected.items()}
            assert found == expected
            run(connection, "drop.sql")
        with database.transaction() as connection:
            run(connection, "drop.sql")
    database.close()
