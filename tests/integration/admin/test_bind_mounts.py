"""Restores and imports into a bind mount, which no rename can replace."""

import os
import subprocess

import pytest

from server.errors import DataError
from server.storage.backup.restore import restore
from server.storage.backup.verify import verify
from server.storage.migrate.importing import import_data
from server.storage.migrate.source import ReadOptions, opened
from server.storage.new_directory import check_finished
from tests.support.original.store import OriginalStore
from tests.support.stores.imported_data import QUIET
from tests.unit.server.storage.backup.backups import make_backup

pytestmark = [pytest.mark.slow, pytest.mark.linux]


@pytest.fixture
def bind_mount(tmp_path):
    """An empty directory that is mounted from its parent's file system."""
    behind, point = tmp_path / "behind", tmp_path / "my data"
    behind.mkdir()
    point.mkdir()
    if subprocess.run(["mount", "--bind", behind, point], check=False, capture_output=True).returncode:
        pytest.skip("only root can mount")
    yield point
    subprocess.run(["umount", "--lazy", point], check=True)


@pytest.fixture(params=["restore", "import"])
def fill(request, tmp_path):
    """A function that creates a data directory."""
    if request.param == "restore":
        backup = make_backup(tmp_path)
        return lambda directory: restore(backup, directory)
    source = tmp_path / "old"
    OriginalStore(source).channel("orders").slice(1, seqs=range(1, 21))
    return lambda directory: import_data(opened(source, ReadOptions()), directory, None, QUIET)


def test_bind_mount_is_filled_like_a_directory(fill, bind_mount, tmp_path):
    plain = tmp_path / "plain"
    fill(plain)
    fill(bind_mount)
    assert verify(bind_mount).messages == verify(plain).messages > 0
    assert not [*tmp_path.glob(".*ing"), *bind_mount.glob(".*ing")]


def test_no_server_starts_on_a_bind_mount_that_lacks_the_store(fill, bind_mount, monkeypatch):
    rename = os.rename

    def die_before_the_store(source, target):
        if target == bind_mount / "store":
            os._exit(9)
        rename(source, target)

    if not (pid := os.fork()):
        try:
            monkeypatch.setattr(type(bind_mount), "rename", die_before_the_store)
            fill(bind_mount)
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 9
    assert (bind_mount / "journal").exists()
    with pytest.raises(DataError, match="has not finished"):
        check_finished(bind_mount)
