"""The record of a store's last backup is a hint, whose failures affect nothing else."""

import errno
import os
from unittest.mock import Mock

import pytest

from server.storage.directory import last_backup
from server.storage.directory.last_backup import LAST_BACKUP_FILE, read_backup_time, record_backup
from store.files.ownership import owner_of

CREATED = "1970-01-02T00:00:00Z"


def test_record_is_replaced_and_applies_only_to_its_store(tmp_path):
    assert read_backup_time(tmp_path, "a") is None
    record_backup(tmp_path, "a", "2030-01-01T00:00:00Z", owner_of(tmp_path))
    record_backup(tmp_path, "a", CREATED, owner_of(tmp_path))
    assert read_backup_time(tmp_path, "a") == 86400
    assert read_backup_time(tmp_path, "b") is None


@pytest.mark.parametrize(
    "contents", [b"", b"\xff", b"[]", b"[" * 2000, b'{"store": "a"}', b'{"store": "a", "created": 1}']
)
def test_invalid_record_is_ignored(tmp_path, contents):
    (tmp_path / LAST_BACKUP_FILE).write_bytes(contents)
    assert read_backup_time(tmp_path, "a") is None


def test_named_pipe_does_not_block_the_reader(tmp_path):
    os.mkfifo(tmp_path / LAST_BACKUP_FILE)
    assert read_backup_time(tmp_path, "a") is None


def test_link_is_replaced_and_not_followed(tmp_path):
    (tmp_path / "other").write_text("kept")
    (tmp_path / LAST_BACKUP_FILE).symlink_to("other")
    record_backup(tmp_path, "a", CREATED, owner_of(tmp_path))
    assert (tmp_path / "other").read_text() == "kept"
    assert read_backup_time(tmp_path, "a") == 86400


def test_failure_warns_only_if_there_was_a_record(tmp_path, caplog):
    record_backup(tmp_path / "missing", "a", CREATED, owner_of(tmp_path))
    assert caplog.text == ""

    (tmp_path / LAST_BACKUP_FILE).mkdir()
    record_backup(tmp_path, "a", CREATED, owner_of(tmp_path))
    assert "monitoring will not show this backup" in caplog.text


@pytest.mark.parametrize("has_record", [False, True])
def test_failed_write_changes_nothing(tmp_path, monkeypatch, caplog, has_record):
    if has_record:
        record_backup(tmp_path, "a", CREATED, owner_of(tmp_path))
    before = {file: file.read_bytes() for file in tmp_path.iterdir()}

    monkeypatch.setattr(last_backup, "sync_file", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    for _ in range(2):
        record_backup(tmp_path, "a", "2030-01-01T00:00:00Z", owner_of(tmp_path))
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == before
    assert ("monitoring will not show this backup" in caplog.text) == has_record
