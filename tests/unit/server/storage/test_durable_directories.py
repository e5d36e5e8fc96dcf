"""The fsyncs that keep a directory, and so all data below it, through a power failure."""

import asyncio
import errno
import os
import stat
from contextlib import closing

import pytest

from server.config.embedded.nats_jetstream import Identity
from server.config.models.model import Options
from server.storage.file_access import create_directory
from server.storage.new_directory import NewDirectory
from server.storage.opening import open_data
from server.storage.streams.identity import record_identity
from store.errors import StoreError
from store.files.directory import DirectoryLock
from store.files.ownership import create_owned, owner_of

pytestmark = pytest.mark.linux

CREATORS = {
    "start": create_directory,
    "lock": lambda path: DirectoryLock(path).release(),
    "tool": lambda path: create_owned(path, owner_of(path)),
    "restore": lambda path: NewDirectory(path, path / "staging", "", False, owner_of(path)).lock().unlock(),
    "streams": lambda path: record_identity(path, Identity("a", "b"), "", is_encrypted=False),
}
REFUSALS = [errno.EACCES, errno.EINVAL, errno.EROFS, errno.ENOSPC, errno.EDQUOT]


def start(directory):
    options = Options(store="FILE", dir=str(directory))
    with closing(asyncio.new_event_loop()) as loop:
        open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda _: None).close()


def record_entries(monkeypatch):
    """Return a set that receives the names in each directory that is fsynced."""
    names = set()

    def fsync(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            names.update(entry.name for entry in os.scandir(descriptor))

    monkeypatch.setattr(os, "fsync", fsync)
    return names


def fail_fsync(monkeypatch, code, *directories):
    def fsync(descriptor):
        if any(os.path.samestat(os.fstat(descriptor), directory.stat()) for directory in directories):
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "fsync", fsync)


@pytest.mark.parametrize("creator", CREATORS)
def test_new_directory_and_its_new_parents_are_durable(tmp_path, monkeypatch, creator):
    durable = record_entries(monkeypatch)
    CREATORS[creator](tmp_path / "a/b/c")
    assert durable >= {"a", "b", "c"}


@pytest.mark.parametrize("code", REFUSALS)
@pytest.mark.parametrize("creator", CREATORS)
def test_directory_is_created_in_a_parent_that_cannot_be_fsynced(tmp_path, monkeypatch, creator, code):
    fail_fsync(monkeypatch, code, tmp_path)
    CREATORS[creator](tmp_path / "a/b")
    assert (tmp_path / "a/b").is_dir()


def test_restart_fsyncs_the_names_that_a_killed_process_may_have_left(tmp_path, monkeypatch):
    start(tmp_path / "data")
    durable = record_entries(monkeypatch)
    start(tmp_path / "data")
    assert durable >= {"data", "store", "data.mdb"}


@pytest.mark.parametrize("code", REFUSALS)
def test_restart_succeeds_if_those_names_cannot_be_fsynced(tmp_path, monkeypatch, code):
    start(tmp_path / "data")
    fail_fsync(monkeypatch, code, tmp_path, tmp_path / "data", tmp_path / "data/store")
    start(tmp_path / "data")


def test_io_error_stops_a_restart_only_within_the_data_directory(tmp_path, monkeypatch):
    start(tmp_path / "data")
    fail_fsync(monkeypatch, errno.EIO, tmp_path)
    start(tmp_path / "data")
    fail_fsync(monkeypatch, errno.EIO, tmp_path / "data/store")
    with pytest.raises((OSError, StoreError), match="Input/output error"):
        start(tmp_path / "data")
