"""The data directory: locking, foreign data and private permissions."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from store.errors import DirectoryInUseError
from store.files import directory
from store.files.directory import DataDirectory, own_directory, private_directory

REPOSITORY = Path(__file__).resolve().parents[4]

HOLD = """
import sys
from pathlib import Path
from store.files.directory import DataDirectory
held = DataDirectory(Path(sys.argv[1]))
print("held", flush=True)
sys.stdin.read()
"""


@pytest.mark.spec("O22")
def test_missing_directory_is_created_with_private_permissions(tmp_path):
    made = DataDirectory(tmp_path / "a" / "b")
    assert made.store_path == tmp_path / "a" / "b" / "store"
    assert made.store_path.stat().st_mode & 0o777 == 0o700
    made.unlock()


@pytest.mark.spec("O524", "O459")
def test_directory_is_locked_until_its_owner_exits(tmp_path):
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, str(tmp_path)], cwd=REPOSITORY, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as owner:
        assert owner.stdout.readline() == b"held\n"
        with pytest.raises(DirectoryInUseError) as caught:
            DataDirectory(tmp_path)
        assert str(caught.value) == (f'store "{tmp_path}" is in use by another process')
        owner.kill()
        owner.wait()
    DataDirectory(tmp_path).unlock()


def test_lock_also_excludes_a_second_store_in_the_same_process(tmp_path):
    owner = DataDirectory(tmp_path)
    with pytest.raises(DirectoryInUseError):
        DataDirectory(tmp_path)
    owner.unlock()
    DataDirectory(tmp_path).unlock()


def test_brief_shared_lock_does_not_prevent_a_start(tmp_path, monkeypatch):
    """A backup takes a shared lock to check whether a server is running."""
    DataDirectory(tmp_path).unlock()
    looking = os.open(tmp_path / directory.LOCK_FILE, os.O_RDONLY)
    fcntl.flock(looking, fcntl.LOCK_SH)
    pauses = []
    monkeypatch.setattr(directory.time, "sleep", lambda _: pauses.append(os.close(looking)))
    DataDirectory(tmp_path).unlock()
    assert len(pauses) == 1


@pytest.mark.spec("O531")
def test_store_uses_a_subdirectory_if_the_directory_has_the_original_servers_data(tmp_path):
    """This server's own `store` directory could collide with the original's directory for a channel "store"."""
    assert own_directory(tmp_path) == tmp_path
    (tmp_path / "server.dat").touch()
    (tmp_path / "store").mkdir()
    assert own_directory(tmp_path) == tmp_path / "stan..data"
    (tmp_path / "store/data.mdb").touch()
    assert own_directory(tmp_path) == tmp_path


def test_existing_store_is_opened_beside_a_file_named_server_dat(tmp_path):
    DataDirectory(tmp_path).unlock()
    before = {path.name for path in tmp_path.iterdir()}
    (tmp_path / "server.dat").write_bytes(b"something")
    DataDirectory(tmp_path).unlock()
    assert (tmp_path / "server.dat").read_bytes() == b"something"
    assert {path.name for path in tmp_path.iterdir()} == {*before, "server.dat"}


def test_open_file_stays_usable_after_its_temporary_directory_is_removed():
    """The store removes the directory as soon as its files are open, so that a killed process leaves nothing behind."""
    with private_directory() as private:
        assert private.stat().st_mode & 0o777 == 0o700
        descriptor = os.open(private / "file", os.O_RDWR | os.O_CREAT)
    assert not private.exists()
    os.write(descriptor, b"data")
    assert os.pread(descriptor, 4, 0) == b"data"
    os.close(descriptor)


@pytest.mark.parametrize(
    ("mounts", "free_min", "limit", "is_memory"),
    [
        ("tmpfs {} tmpfs rw 0 0\n", 0, 0, True),
        ("tmpfs {} tmpfs rw 0 0\n", 2, 1, False),
        ("tmpfs {} tmpfs rw 0 0\n", 1 << 60, 0, False),
        ("/dev {} ext4 rw 0 0\n", 0, 0, False),
    ],
    ids=["memory", "low limit", "no room", "disk"],
)
def test_shared_memory_is_used_only_if_it_is_tmpfs_with_enough_space(
    tmp_path, monkeypatch, mounts, free_min, limit, is_memory
):
    shared, other = tmp_path / "shm", tmp_path / "tmp"
    shared.mkdir()
    other.mkdir()
    (tmp_path / "mounts").write_text(mounts.format(shared))
    monkeypatch.setattr(directory, "SHARED_MEMORY", shared)
    monkeypatch.setattr("store.files.volume.MOUNTS", tmp_path / "mounts")
    monkeypatch.setattr(directory, "MEMORY_DIRECTORY_FREE_MIN_BYTES", free_min)
    monkeypatch.setattr(directory, "LIMIT_BYTES", limit)
    monkeypatch.setattr("tempfile.tempdir", str(other))
    with private_directory() as private:
        assert private.parent == (shared if is_memory else other)


def test_temporary_directory_is_used_without_shared_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(directory, "SHARED_MEMORY", tmp_path / "nowhere")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with private_directory() as private:
        assert private.parent == tmp_path
