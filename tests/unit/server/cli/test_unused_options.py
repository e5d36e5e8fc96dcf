"""Options that have no effect, because they belong to another store type or to clustering, are reported."""

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse

SQL = "--sql_driver postgres --sql_source host=h"


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--dir d", ["with --store MEMORY, which loses all data on exit: --dir"]),
        (SQL, ["with --store MEMORY, which loses all data on exit: --sql_driver --sql_source"]),
        (f"--store FILE --dir d {SQL}", ["with --store FILE: --sql_driver --sql_source"]),
        (f"--store SQL {SQL} --dir d --file_sync=false", ["with --store SQL: --dir --file_sync"]),
        (f"--store SQL {SQL} --dir d --clustered", []),
        ("--store FILE --dir d --file_read_buffer_size 1k", []),
        (
            f"--store SQL {SQL} --file_sync --cluster_node_id a",
            ["with --store SQL: --file_sync", "unless --clustered is given: --cluster_node_id"],
        ),
        ("", []),
    ],
)
def test_options_of_another_server_are_named(words: str, expected: list[str]) -> None:
    """O40, O67: a forgotten `--store` or `--clustered` shows; no value does, since sources hold passwords."""
    found = evaluate(parse(words.split(), FLAGS).given, {}).warnings
    assert found == tuple(f"Options without effect {text}" for text in expected)
