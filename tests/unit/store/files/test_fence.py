"""The fence for NFS, on a local disk. Only a real file server revokes locks: `tests/machines` covers that."""

import errno
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from store.errors import LockLostError
from store.files import fence as module
from store.files.fence import LOCKED_BYTES, WORKSPACES_DIRECTORY, NfsFence
from store.files.system import try_lock_range
from store.files.volume import Mount

pytestmark = pytest.mark.linux

DEADLINE_S = 20


def owner(directory):
    """Return a fence whose lock checks always pass, as if its process were suspended right after each check."""
    return NfsFence(directory, lambda: None)


def lost():
    raise LockLostError("data")


def contents(directory):
    return {path.name: path.read_text() for path in directory.iterdir() if path.is_file()}


def workspaces(directory):
    return list((directory / WORKSPACES_DIRECTORY).iterdir())


@pytest.fixture
def data(tmp_path):
    (tmp_path / "a").write_text("old")
    (tmp_path / "b").write_text("new")
    return tmp_path


CHANGES = {
    "touch": (lambda fence, data: fence.touch(data / "c"), {"a": "old", "b": "new", "c": ""}),
    "rename": (lambda fence, data: fence.rename(data / "b", data / "c"), {"a": "old", "c": "new"}),
    "replace": (lambda fence, data: fence.replace(data / "b", data / "a"), {"a": "new"}),
    "remove": (lambda fence, data: fence.remove(data / "b"), {"a": "old"}),
}


@pytest.mark.spec("O462")
@pytest.mark.parametrize("name", CHANGES)
@pytest.mark.parametrize("is_same_mount", [True, False])
def test_owner_can_change_files_and_leaves_no_workspace(data, monkeypatch, name, is_same_mount):
    change, expected = CHANGES[name]
    fence = owner(data)
    if not is_same_mount:
        monkeypatch.setattr(module, "mount_of", lambda directory: Mount(directory, "ext4", ()))
        assert fence.workspace(data) == data
    change(fence, data)
    fence.close()
    assert (contents(data), workspaces(data)) == (expected, [])


@pytest.mark.spec("O462")
@pytest.mark.parametrize("name", CHANGES)
def test_former_owners_change_fails_even_if_its_lock_check_passed(data, name):
    former = owner(data)
    owner(data)
    with pytest.raises(FileNotFoundError):
        CHANGES[name][0](former, data)
    assert contents(data) == {"a": "old", "b": "new"}


@pytest.mark.spec("O462")
@pytest.mark.parametrize("name", CHANGES)
def test_every_file_change_fails_once_the_store_lock_is_lost(data, name):
    """The server checks its lock before each change, because a successor of an older release does no fencing."""
    fence = owner(data)
    fence._check_lock = lost
    with pytest.raises(LockLostError):
        CHANGES[name][0](fence, data)
    assert contents(data) == {"a": "old", "b": "new"}


@pytest.mark.spec("O462")
def test_server_that_lost_the_lock_cannot_fence_off_its_successor(data):
    """The former owner was paused right after it took the lock, and resumes after another server took over."""
    successor = owner(data)
    with pytest.raises(LockLostError):
        NfsFence(data, lost)
    successor.remove(data / "b")
    assert contents(data) == {"a": "old"}


def interrupt_replace(data, monkeypatch, renames, interruption):
    """Replace `a` by `b`, and call `interruption` when that many renames are done."""
    former, replace, done = owner(data), Path.replace, []

    def counted(source, target):
        result = replace(source, target)
        done.append(target)
        if len(done) == renames:
            interruption()
        return result

    monkeypatch.setattr(Path, "replace", counted)
    with suppress(FileNotFoundError):
        former.replace(data / "b", data / "a")


@pytest.mark.spec("O462")
@pytest.mark.parametrize(("renames", "expected"), [(1, "old"), (2, "old"), (3, "new")])
def test_takeover_during_a_replace_leaves_one_complete_file(data, monkeypatch, renames, expected):
    found = []

    def take_over():
        owner(data)
        found.append(contents(data))

    interrupt_replace(data, monkeypatch, renames, take_over)
    assert found == [contents(data)] == [{"a": expected}]
    assert len(workspaces(data)) == 1


@pytest.mark.spec("O462")
def test_both_files_are_kept_if_an_older_release_recreated_a_half_replaced_file(data, monkeypatch, caplog):
    """On NFS, a file is replaced in two steps: the old file is moved aside, and the new one is moved in.

    If an older release takes over in between and recreates the file, either copy may hold the messages.
    """

    def take_over():
        (data / "a").write_text("recreated")
        owner(data)

    interrupt_replace(data, monkeypatch, 2, take_over)
    assert contents(data) == {"a": "recreated", "a.displaced": "old"}
    assert "a.displaced" in caplog.text


@pytest.mark.spec("O462")
def test_late_rename_by_the_former_owner_is_undone_during_a_takeover(data, monkeypatch):
    """On NFS, a server removes a file by renaming it into its own scratch directory.

    If the former owner does so just before the new owner deletes that directory, the new owner must move the file back.
    """
    workspace, rmdir = owner(data).workspace(data), Path.rmdir

    def late(directory):
        monkeypatch.setattr(Path, "rmdir", rmdir)
        (data / "a").rename(workspace / f"{module.DISPLACED_PREFIX}a")
        rmdir(directory)

    monkeypatch.setattr(Path, "rmdir", late)
    owner(data)
    assert contents(data) == {"a": "old", "b": "new"}
    assert not workspace.exists()


def test_takeover_succeeds_if_the_former_owners_scratch_directory_cannot_be_removed(data, monkeypatch):
    """NFS cannot remove a file that a backup on the same machine has open."""
    busy, unlink = owner(data).workspace(data) / ".nfs0001", Path.unlink
    busy.touch()

    def refusing(file, **options):
        if file == busy:
            raise OSError(errno.EBUSY, "busy")
        unlink(file, **options)

    monkeypatch.setattr(Path, "unlink", refusing)
    owner(data)
    assert busy.exists()


@pytest.mark.spec("O462")
def test_takeover_waits_until_the_former_owner_has_closed_its_data_files(data, monkeypatch):
    """A process that exits can release the directory lock before its writes have reached the file server."""
    former, is_waiting = owner(data), threading.Event()
    monkeypatch.setattr(module.logger, "info", lambda *_: is_waiting.set())
    with (data / "a").open("r+b") as first, (data / "a").open("ab"):
        former.hold_all(data / "a")
        first.close()
        (data / "a").read_bytes()  # closing this descriptor would release a POSIX lock
        successor = threading.Thread(target=owner(data).take_over, args=(data,))
        successor.start()
        assert is_waiting.wait(DEADLINE_S)
        assert successor.is_alive()
    successor.join(DEADLINE_S)
    assert not successor.is_alive()


@pytest.mark.spec("O462")
def test_store_lock_is_verified_after_a_data_file_is_locked_for_writing(data):
    """If the store lock were verified first, the server could lose it right after the check.

    The server could then still lock the data file, and NFS would accept its writes.
    """
    fence, seen = owner(data), []
    with (data / "a").open("r+b") as file, (data / "a").open("r+b") as other:
        fence._check_lock = lambda: seen.append(try_lock_range(other.fileno(), LOCKED_BYTES))
        fence.hold(file.fileno())
    assert seen == [False]
    fence._check_lock = lost
    with pytest.raises(LockLostError):
        fence.truncate(data / "a", 0)
    assert contents(data)["a"] == "old"
