"""The backup command, and what the other commands on stored data share with it: pipes, dry runs and errors."""

import json
import os

import pytest

from server.storage.directory.location import ClusterRecord, write_record
from tests.unit.server.admin.files.commands import run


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


@pytest.mark.parametrize("words", [("backup", "-"), ("compact", "--yes")])
def test_directory_of_an_sql_node_is_refused_with_advice(words, tmp_path):
    assert "with -st SQL, use the database's own tools" in run(*words, "--dir", tmp_path, status=1).stderr

    write_record(tmp_path, ClusterRecord(cluster_id="test-cluster", node_id="a", log_path=tmp_path))
    error = run(*words, "--dir", tmp_path, status=1).stderr
    assert "belongs to a cluster node, but has no file store" in error
    assert "with -st SQL, use the database's own tools" in error
