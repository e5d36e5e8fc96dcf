"""The warnings and errors of `stan-admin verify`."""

import json

from store.entries.operations import CloseSubscription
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


def test_offline_queue_group_counts_as_a_subscription(tmp_path):
    source = machine()
    source.apply(subscribe(2, durable="d", queue_group="workers"), CloseSubscription(2))
    file = make_backup(tmp_path, source=source)
    for words in (("verify", file), ("restore", file, "--dir", tmp_path / "data"), ("verify", tmp_path / "data")):
        assert json.loads(run(*words, "--json").stdout)["subscriptions"] == 2


def test_missing_file_is_a_one_line_error(tmp_path):
    path = tmp_path / "absent"
    assert run("verify", path, status=1).stderr == f'stan-admin: "{path}": no such file or directory\n'
