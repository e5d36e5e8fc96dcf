"""Covers store/lmdb/snapshots/live.py: another process copies the store while its owner continues to write."""

import shutil
import subprocess

import pytest

from store.errors import StoreError
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.reading.check import check_file
from store.lmdb.snapshots import live
from store.lmdb.writing.batch import collect
from store.lmdb.writing.transaction import write
from tests.support.stores.store_digest import digest_state
from tests.unit.store.builders import SETUP, Machine, messages
from tests.unit.store.lmdb.live_child import copy_live
from tests.unit.store.lmdb.live_readers import answer, child

OWNER = StoreIdentity("test-cluster", "a", "i")


@pytest.fixture
def directories(tmp_path):
    """Create one directory for the store and one for the copy."""
    paths = tmp_path / "store", tmp_path / "copy"
    for path in paths:
        path.mkdir()
    return paths


@pytest.mark.slow
def test_copy_is_consistent_while_the_store_is_written(directories):
    directory, target = directories
    environment = open_environment(directory, OWNER, is_synced=False)
    machine = Machine(*SETUP)
    digests = {}

    def step():
        channel = machine.state.channels_by_id[1]
        machine.publish(1, messages(channel.last_seq + 1, 10, size=5000))
        digests[machine.index] = digest_state(machine.state)
        write(environment, collect(machine.state, machine.index, 3))

    step()
    assert answer(child(directory, "applied")) == [str(machine.index)]
    copying = child(directory, "copy", target)
    while copying.poll() is None:
        step()
    index, term = map(int, answer(copying))
    environment.close()
    checked = check_file(target / "data.mdb")
    assert (checked.identity, checked.index, checked.term) == (OWNER, index, term) == (OWNER, index, 3)
    assert digest_state(checked.state) == digests[index]


def test_killed_reader_does_not_pin_old_pages(directories):
    """Pinned pages would make a server's data file grow forever after a backup was killed."""
    directory, _ = directories
    environment = open_environment(directory, OWNER, is_synced=False)
    machine = Machine(*SETUP)
    reader = child(directory, "hold")
    assert reader.stdout.readline() == "reading\n"
    assert str(reader.pid) in environment.handle.readers()
    reader.kill()
    reader.wait()
    reader.stdout.close()
    write(environment, collect(machine.state, 1, 1))
    assert str(reader.pid) not in environment.handle.readers()
    environment.close()


@pytest.mark.slow
def test_reader_with_the_same_pid_in_another_container_gets_a_clear_error(directories):
    """LMDB identifies readers by process ID, and each child here is process 1 of its own PID namespace."""
    isolated = ("unshare", "--pid", "--fork", "--kill-child")
    if (
        shutil.which("unshare") is None
        or subprocess.run([*isolated, "true"], capture_output=True, check=False).returncode
    ):
        pytest.skip("name spaces of processes need root, and unshare")
    directory, _ = directories
    open_environment(directory, OWNER, is_synced=False).close()
    with child(directory, "hold", prefix=isolated) as reader:
        assert reader.stdout.readline() == "reading\n"
        other = child(directory, "applied", prefix=isolated, stderr=subprocess.PIPE)
        _, errors = other.communicate(timeout=60)
        reader.kill()
    assert "the same process ID (1): run this command in the server's container" in errors


@pytest.mark.parametrize("times", [1, live.COPY_TRIES])
def test_backup_is_retried_if_a_snapshot_replaced_the_store_meanwhile(directories, monkeypatch, times):
    """The server may have overwritten pages that the backup was reading. The number of retries is limited."""
    directory, target = directories
    other = directory.with_name("other")
    for path in (directory, other):
        path.mkdir(exist_ok=True)
        environment = open_environment(path, OWNER, is_synced=False)
        write(environment, collect(Machine(*SETUP).state, 7 if path == directory else 8, 1))
        environment.close()
    copies = []

    def copy_and_replace(environment, transaction):
        copies.append(real(environment, transaction))
        if len(copies) <= times:
            data = (other / "data.mdb").read_bytes()
            (directory / "new").write_bytes(data)
            (directory / "new").rename(directory / "data.mdb")
        return copies[-1]

    real = live.SequentialCopy
    monkeypatch.setattr(live, "SequentialCopy", copy_and_replace)
    if times == 1:
        assert copy_live(directory, target) == (8, 1)
        assert [copy.content.index for copy in copies] == [7, 8]
    else:
        with pytest.raises(StoreError, match="replaced"):
            copy_live(directory, target)
        assert list(target.iterdir()) == []


def test_failed_read_is_retried_if_the_store_was_replaced_meanwhile(directories, monkeypatch):
    """A reader that has opened the old lock file and the new data file may see an intact store as damaged."""
    directory, _ = directories
    open_environment(directory, OWNER, is_synced=False).close()

    def replace_and_fail(*_):
        monkeypatch.undo()
        shutil.copy(directory / "data.mdb", directory / "new")
        (directory / "new").rename(directory / "data.mdb")
        raise StoreError("looks damaged")

    monkeypatch.setattr(live, "checked_identity", replace_and_fail)
    assert live.read_applied(directory) == (OWNER, 0)
