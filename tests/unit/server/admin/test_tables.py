"""Covers server/admin/tables.py."""

import pytest
from typer.testing import CliRunner

from server.admin.main import app
from tests.support.databases import DRIVERS, SCHEMA


@pytest.mark.parametrize("driver", DRIVERS)
def test_the_files_of_the_tables_are_printed(driver: str) -> None:
    """O560, O562: for the programs of the databases, byte by byte."""
    for words, name in ((["tables", driver], f"{driver}.sql"), (["tables", driver, "--drop"], "drop.sql")):
        result = CliRunner().invoke(app, words)
        assert (result.exit_code, result.stdout) == (0, (SCHEMA / name).read_text(encoding="utf-8"))
