"""Covers store/files/deleted.py, and how the directory lock survives a deletion (O923, O924)."""

import shutil

import pytest

from store.errors import DirectoryInUseError, LockLostError
from store.files import directory
from store.files.deleted import Fate, RewriteError, fate_of, write_back
from store.files.directory import LOCK_FILE, DirectoryLock
from store.files.fence import NO_FENCE


@pytest.mark.parametrize(
    ("change", "fate"),
    [
        (lambda _file: None, Fate.PRESENT),
        (lambda file: file.unlink(), Fate.DELETED),
        (lambda file: shutil.rmtree(file.parent), Fate.DELETED),
        (lambda file: file.rename(file.with_name(".nfs0001")), Fate.DELETED),
        (lambda file: file.parent.rename(file.parent.with_name("moved")), Fate.MOVED),
        (lambda file: (file.unlink(), file.touch()), Fate.REPLACED),
    ],
)
def test_fate_of_an_open_file(tmp_path, change, fate):
    file = tmp_path / "data" / "file"
    file.parent.mkdir()
    with file.open("w") as opened:
        change(file)
        assert fate_of(file, opened.fileno()) is fate


def test_other_inode_number_alone_is_no_replacement(tmp_path):
    """Some overlay file systems report different numbers for a path and its descriptor."""
    (tmp_path / "upper").touch()
    with (tmp_path / "lower").open("w") as opened:
        assert fate_of(tmp_path / "upper", opened.fileno()) is Fate.PRESENT


@pytest.fixture
def lock(tmp_path):
    lock = DirectoryLock(tmp_path / "data")
    lock.is_kept = True
    lock.confirm()
    yield lock
    lock.release()


def test_deleted_lock_file_is_created_and_locked_again(lock):
    (lock.directory / LOCK_FILE).unlink()
    lock.confirm()
    assert not any(lock.directory.iterdir())
    assert lock.rewrite()
    with pytest.raises(DirectoryInUseError):
        DirectoryLock(lock.directory)


def test_lock_is_lost_if_another_server_has_created_the_file(lock):
    (lock.directory / LOCK_FILE).unlink()
    DirectoryLock(lock.directory).release()
    lock.rewrite()
    with pytest.raises(LockLostError):
        lock.confirm()


@pytest.mark.spec("O923")
def test_stalled_server_does_not_create_the_lock_file(lock, monkeypatch):
    """The deleted file may be that of a successor."""
    (lock.directory / LOCK_FILE).unlink()
    later_ns = directory.uptime_ns() + directory.CONFIRMED_MAX_NS + 1
    monkeypatch.setattr(directory, "uptime_ns", lambda: later_ns)
    for check in (lock.confirm, lock.rewrite):
        with pytest.raises(LockLostError):
            check()
    assert not any(lock.directory.iterdir())


@pytest.mark.spec("O924")
def test_wiped_directory_is_not_recreated(lock):
    shutil.rmtree(lock.directory)
    with pytest.raises(FileNotFoundError):
        lock.rewrite()
    with pytest.raises(RewriteError):
        write_back(lock.directory / "file", b"a", NO_FENCE)
