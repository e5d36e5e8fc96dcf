"""The backup, restore, verify and encrypt commands: prompts, pipes, JSON output and errors."""

import json
import os

import pytest
from typer.testing import CliRunner, Result

from server.admin.main import app
from server.storage.backup.restore import restore
from server.storage.directory.location import ClusterRecord, write_record
from tests.unit.server.storage.backup.backups import make_backup
from tests.unit.server.storage.backup.log_entries import log_one_more


def run(*words: object, status: int = 0, given: bytes | str | None = None) -> Result:
    """Run a command, check its exit status, and return its result."""
    result = CliRunner().invoke(app, [str(word) for word in words], input=given)
    assert result.exit_code == status, result.output
    return result


@pytest.fixture
def folder(tmp_path):
    """The data directory of a stopped server."""
    restore(make_backup(tmp_path), tmp_path / "data")
    return tmp_path / "data"


def test_existing_file_is_replaced_only_after_confirmation_or_with_yes(folder, tmp_path):
    file = tmp_path / "new"
    file.write_text("old")
    assert "Replace" in run("backup", "--dir", folder, file, status=1, given="n\n").output
    assert file.read_text() == "old"
    run("backup", "--dir", folder, file, given="y\n")
    run("backup", "--dir", folder, file, "--yes")
    assert json.loads(run("verify", file, "--json").stdout)["messages"] == 30


@pytest.mark.linux
def test_named_pipe_is_not_replaced_by_a_file(folder, tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    assert "pass - and redirect" in run("backup", "--dir", folder, pipe, "--yes", status=1).output
    assert pipe.is_fifo()


def test_verify_warns_of_entries_that_are_only_in_the_journal(folder):
    assert run("verify", folder).stderr == ""
    log_one_more(folder)
    result = run("verify", folder, "--json")
    assert json.loads(result.stdout)["messages"] == 30
    assert "only in the journal were not counted" in result.stderr


@pytest.mark.spec("O660")
def test_dry_runs_check_their_input_but_write_nothing(folder, tmp_path):
    file = tmp_path / "saved"
    run("backup", "--dir", folder, file)

    def files():
        return {
            path: path.is_file() and path.read_bytes()
            for path in tmp_path.rglob("*")
            if "lock" not in path.name.lower()
        }

    before = files()
    for words, effect in (
        (("backup", "--dir", folder, file), f'replaces "{file}"'),
        (("backup", "--dir", folder, tmp_path / "new"), "writes to"),
        (("restore", file, "--dir", tmp_path / "a" / "b"), f'Restoring creates "{tmp_path}/a/b"'),
        (("encrypt", "--dir", folder, "--encryption_key", "k", "--cipher", "AES"), "encrypted with AES"),
    ):
        assert effect in run(*words, "--dry-run").stdout
        assert json.loads(run(*words, "--dry-run", "--yes", "--json").stdout)["dry_run"]
    assert files() == before
    assert "cannot become the data directory" in run("restore", file, "--dir", folder, "--dry-run", status=1).stderr
    assert "is not the data directory" in run("backup", "--dir", tmp_path, file, "--dry-run", status=1).stderr


def test_backup_can_be_piped_through_stdout_and_stdin(folder, tmp_path):
    content = run("backup", "--dir", folder, "-").stdout_bytes
    assert json.loads(run("verify", "-", "--json", given=content).stdout)["path"] == "-"
    run("restore", "-", "--dir", tmp_path / "restored", given=content)
    assert json.loads(run("verify", tmp_path / "restored", "--json").stdout)["messages"] == 30
    cut = run("restore", "-", "--dir", tmp_path / "other", given=content[:-1], status=1)
    assert cut.stderr.startswith('stan-admin: "standard input" cannot be used as a backup: expected')
    assert not (tmp_path / "other").exists()


def test_cluster_options_require_clustered(tmp_path):
    assert "require --clustered" in run("restore", "x", "--dir", tmp_path, "--node-id", "a", status=1).stderr


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("", "pass either --dir, or --sql_driver and --sql_source"),
        ("--dir x --sql_driver postgres", "pass either --dir, or --sql_driver and --sql_source"),
        ("--sql_driver mysql", "for SQL stores, a data source must be specified"),
        ("--sql_source x", 'sql: unknown driver "" (forgotten import?)'),
        ("--sql_driver mysql --sql_source secret", "invalid DSN: missing the slash separating the database name"),
        (
            "--sql_driver mysql --sql_source a:secret@tcp(127.0.0.1:1)/b",
            'cannot connect to mysql database "b" at 127.0',
        ),
    ],
)
def test_encrypt_refuses_an_unusable_target_without_showing_the_password(words, text):
    error = run("encrypt", "--encryption_key", "k", *words.split(), status=1).stderr
    assert text in error
    assert "secret" not in error


def test_missing_file_is_a_one_line_error(tmp_path):
    path = tmp_path / "absent"
    assert run("verify", path, status=1).stderr == f'stan-admin: "{path}": no such file or directory\n'


@pytest.mark.parametrize("words", [("backup", "-"), ("compact", "--yes")])
def test_directory_of_an_sql_node_is_refused_with_advice(words, tmp_path):
    assert "with -st SQL, use the database's own tools" in run(*words, "--dir", tmp_path, status=1).stderr

    write_record(tmp_path, ClusterRecord(cluster_id="test-cluster", node_id="a", log_path=tmp_path))
    error = run(*words, "--dir", tmp_path, status=1).stderr
    assert "belongs to a cluster node, but has no file store" in error
    assert "with -st SQL, use the database's own tools" in error
