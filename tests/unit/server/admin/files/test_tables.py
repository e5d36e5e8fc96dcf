import pytest
from typer.testing import CliRunner

from server.admin.main import app
from tests.support.stores.databases import DRIVERS, SCHEMA


@pytest.mark.spec("O560", "O562")
@pytest.mark.parametrize("driver", DRIVERS)
def test_tables_prints_the_sql_schema_files_unchanged(driver: str) -> None:
    for words, name in ((["tables", driver], f"{driver}.sql"), (["tables", driver, "--drop"], "drop.sql")):
        result = CliRunner().invoke(app, words)
        assert (result.exit_code, result.stdout) == (0, (SCHEMA / name).read_text(encoding="utf-8"))
