"""On NFS, the journal, the store and the archive use the fence. Here, a local disk stands in for NFS."""

import asyncio
import os
import re
from contextlib import closing
from pathlib import Path

import pytest

from raft.constants import SEGMENT_MIN_BYTES
from raft.errors import SyncFailedError
from raft.journal.files import open_journal
from server.config.models.model import Options
from server.storage.opening import open_data
from store.archive.files import SliceWriter
from store.archive.slices import ArchiveSlice
from store.errors import WriteError
from store.files import volume
from store.files.directory import STOP_FILE
from store.files.fence import LOCKED_BYTES, WORKSPACES_DIRECTORY, NfsFence
from store.files.system import descriptors_writing
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.snapshots.live import read_applied
from tests.unit.store.builders import IDENTITY, SETUP, Machine, messages

pytestmark = pytest.mark.linux


def owner(directory):
    """An owner whose lock checks always pass, like one that is suspended right after each of them."""
    return NfsFence(directory, lambda: None)


def is_fenced(file):
    """Whether `file` is open for writing, and each such descriptor holds a lock of the fence."""
    found = [Path(f"/proc/self/fdinfo/{descriptor}").read_text() for descriptor in descriptors_writing(file)]
    locks = [re.search(r"OFDLCK .* (\d+) \d+$", text, re.MULTILINE) for text in found]
    return bool(locks) and all(lock and int(lock[1]) in LOCKED_BYTES for lock in locks)


def names(directory):
    return sorted(path.name for path in directory.iterdir())


@pytest.mark.spec("O462")
@pytest.mark.parametrize("file_system", ["nfs4", "ext4"])
def test_fence_is_used_only_on_nfs(tmp_path, monkeypatch, file_system):
    (tmp_path / "mounts").write_text(f"x / {file_system} rw 0 0\n")
    monkeypatch.setattr(volume, "MOUNTS", tmp_path / "mounts")
    monkeypatch.setattr("raft.journal.writer.PREPARE_IDLE_S", None)  # preallocation would open further descriptors
    directory, is_nfs = tmp_path / "data", file_system == "nfs4"
    options = Options(cluster_id="test-cluster", store="FILE", dir=str(directory))
    for _ in range(2):
        with (
            closing(asyncio.new_event_loop()) as loop,
            closing(open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda _: None)) as data,
        ):
            assert is_fenced(directory / "store/data.mdb") == is_nfs
            assert is_fenced(data.writer._files.position[0]) == is_nfs
            assert not (is_nfs and data.writer._files._appender.is_direct)
            assert (directory / WORKSPACES_DIRECTORY).exists() == is_nfs
        assert names(directory / "store") == ["data.mdb", "lock.mdb", STOP_FILE]
        assert read_applied(directory / "store")[0].node_id == data.node_id


@pytest.mark.spec("O462")
def test_former_owner_cannot_create_or_recycle_journal_segments(tmp_path):
    journal = open_journal(
        tmp_path / "journal",
        cluster_id="c",
        node_id="n",
        new_incarnation="0" * 32,
        segment_bytes=SEGMENT_MIN_BYTES,
        fence=owner(tmp_path),
    )
    with closing(journal.files) as files:
        for index in range(1, 4):
            journal.log.add(bytes(3000), index, 0)
            journal.log.trim(index)
            files.write(group := journal.log.take())
            journal.log.done(group)
            assert is_fenced(files.position[0])
        assert files.has_obsolete_segments
        before = names(tmp_path / "journal")
        owner(tmp_path)
        for change in (files.roll, files.recycle):
            files._is_usable = True
            with pytest.raises(SyncFailedError, match="No such file"):
                change()
        assert names(tmp_path / "journal") == before


@pytest.mark.spec("O462")
@pytest.mark.parametrize("is_taken_over", [False, True])
def test_only_the_current_owner_can_install_a_compacted_store(tmp_path, is_taken_over):
    store, state = tmp_path / "store", Machine(*SETUP).state
    store.mkdir()
    environment = open_environment(store, StoreIdentity(**IDENTITY), is_synced=False, fence=owner(tmp_path))
    with closing(LmdbBackend(environment, store)) as backend, (store / "data.mdb").open("rb") as original:
        backend.compact(0, 1 << 20)
        backend.collect(state, 1, 1).commit()
        install = backend.collect(state, 2, 1).commit
        if is_taken_over:
            owner(tmp_path)
            with pytest.raises(WriteError):
                install()
        else:
            install()
        assert os.path.samestat(os.fstat(original.fileno()), (store / "data.mdb").stat()) == is_taken_over
        assert names(store) == ["data.mdb", "lock.mdb"]
        assert is_taken_over or is_fenced(store / "data.mdb")


@pytest.mark.spec("O462")
def test_server_that_takes_over_a_store_creates_a_new_lmdb_lock_file(tmp_path):
    """On NFS, the previous owner's kernel may still write to the lock file that it has memory-mapped."""
    store, identity = tmp_path / "store", StoreIdentity(**IDENTITY)
    store.mkdir()
    open_environment(store, identity, is_synced=False, fence=owner(tmp_path)).close()
    with (store / "lock.mdb").open("rb") as former:
        open_environment(store, identity, is_synced=False, fence=owner(tmp_path)).close()
        assert os.fstat(former.fileno()).st_nlink == 0


@pytest.mark.spec("O462")
def test_former_owner_cannot_finish_or_modify_archive_files(tmp_path):
    archive_slice, blocks = ArchiveSlice("foo", 1, 1, 3), [(1, messages(1, 3))]
    with SliceWriter(tmp_path, owner(tmp_path)) as former:
        former.add(archive_slice, blocks)
        fence = owner(tmp_path)
        with SliceWriter(tmp_path, fence) as successor:
            size = successor.add(archive_slice, blocks)
            with pytest.raises(FileNotFoundError):
                former.finish()
            with pytest.raises(FileNotFoundError):
                former.add(archive_slice, [])
            assert names(tmp_path / "archive/.due") == []
            (archived,) = successor.finish()
    assert archived.data_file.stat().st_size + archived.index_file.stat().st_size == size
    assert archived.is_due
