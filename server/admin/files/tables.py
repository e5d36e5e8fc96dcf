"""The `stan-admin tables` command, which prints the schema of the SQL store."""

from importlib import resources
from typing import Annotated

import typer

from store.sql.source import Driver


def tables(
    driver: Annotated[Driver, typer.Argument(help="Database type, as in the server's --sql_driver.")],
    drop: Annotated[
        bool, typer.Option("--drop", help="Print the statements that drop the tables and their data instead.")
    ] = False,
) -> None:
    """Print the SQL that creates the SQL store's tables."""
    name = "drop.sql" if drop else f"{driver}.sql"
    typer.echo((resources.files("store.sql") / "schema" / name).read_text(encoding="utf-8"), nl=False)
