"""The warnings and errors of `stan-admin verify`."""

import json

import pytest

from server.storage.directory.location import find_data_paths
from store.entries.operations import CloseSubscription
from store.lmdb.environment import open_environment
from store.lmdb.reading.check import check_file
from store.lmdb.writing.batch import collect
from store.lmdb.writing.transaction import write
from store.machine import catch_up
from tests.unit.server.admin.files.commands import run
from tests.unit.server.storage.backup.backups import machine, make_backup
from tests.unit.server.storage.backup.log_entries import log_one_more
from tests.unit.store.builders import subscribe


def test_verify_warns_of_entries_that_are_only_in_the_journal(folder):
    assert run("verify", folder).stderr == ""
    log_one_more(folder)
    result = run("verify", folder, "--json")
    assert json.loads(result.stdout)["messages"] == 30
    assert "only in the journal were not counted" in result.stderr


def mark_diverged(paths):
    (paths.journal / "diverged").touch()


def mark_incomplete(paths):
    checked = check_file(paths.store / "data.mdb")
    catch_up.flag(checked.state)
    environment = open_environment(paths.store, checked.identity, is_synced=False)
    write(environment, collect(checked.state, checked.index, checked.term))
    environment.close()


@pytest.mark.parametrize(
    ("mark", "doubt", "advice"),
    [(mark_diverged, "diverged", "manual repair a-diverged-node"), (mark_incomplete, "incomplete", "start the node")],
)
def test_intact_directory_that_lacks_messages_fails(tmp_path, mark, doubt, advice):
    folder = tmp_path / "data"
    run("restore", make_backup(tmp_path), "--dir", folder, "--clustered", "--log-path", tmp_path / "log")
    mark(find_data_paths(folder))
    result = run("verify", folder, "--json", status=1)
    assert list(json.loads(result.stdout)["doubts"]) == [doubt]
    assert advice in result.stderr


def test_offline_queue_group_counts_as_a_subscription(tmp_path):
    source = machine()
    source.apply(subscribe(2, durable="d", queue_group="workers"), CloseSubscription(2))
    file = make_backup(tmp_path, source=source)
    for words in (("verify", file), ("restore", file, "--dir", tmp_path / "data"), ("verify", tmp_path / "data")):
        assert json.loads(run(*words, "--json").stdout)["subscriptions"] == 2


def test_missing_file_is_a_one_line_error(tmp_path):
    path = tmp_path / "absent"
    assert run("verify", path, status=1).stderr == f'stan-admin: "{path}": no such file or directory\n'
