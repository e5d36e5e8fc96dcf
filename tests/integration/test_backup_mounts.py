"""Backups, restores and imports on real mounts: a bind mount, and a share that gives all files one owner."""

import os
import subprocess
import time

import pytest

from server.errors import DataError
from server.storage.backup.restore import restore
from server.storage.backup.verify import verify
from server.storage.migrate.importing import import_data
from server.storage.migrate.source import ReadOptions, opened
from server.storage.new_directory import check_finished
from store.files.temporary import OWNER_FILE, UNCHANGED_MIN_S, TemporaryDirectory
from tests.support.imported_data import QUIET
from tests.support.shares import mounted
from tests.unit.server.storage.backup.backups import make_backup
from tests.unit.server.storage.migrate.test_importing import original  # noqa: F401  a fixture
from tests.unit.store.files.test_temporary import owner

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
    source = request.getfixturevalue("original").directory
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


@pytest.fixture
def shares(tmp_path):
    """Two mounts of a share that gives all files to one user."""
    (tmp_path / "behind").mkdir()
    with (
        mounted(tmp_path / "behind", tmp_path / "here", "--force-user=nobody") as here,
        mounted(tmp_path / "behind", tmp_path / "there", "--force-user=nobody") as there,
    ):
        yield here, there


def set_age(paths, age_s):
    for path in paths:
        os.utime(path, (time.time() - age_s,) * 2)


def test_files_of_a_killed_run_are_removed_from_a_share_and_those_of_a_live_one_stay(shares):
    here, _ = shares
    with owner(here) as (_, live), owner(here) as (killed, _):
        killed.kill()
        killed.wait()
        set_age([live, *live.iterdir()], 2 * UNCHANGED_MIN_S)
        TemporaryDirectory("ours-", here).remove()
        assert list(here.iterdir()) == [live]


def test_files_from_another_mount_stay_until_all_are_old(shares):
    """A free lock proves nothing here, because a share may not pass locks on to other machines."""
    here, there = shares
    with owner(there) as (_, left):
        pass
    set_age([left, left / OWNER_FILE], 2 * UNCHANGED_MIN_S)
    for age_s, stays in ((UNCHANGED_MIN_S - 600, True), (UNCHANGED_MIN_S + 600, False)):
        set_age([here / left.name / "file"], age_s)
        TemporaryDirectory("ours-", here).remove()
        assert (here / left.name).exists() == stays
