"""A crash or disk failure while a snapshot is prepared and installed leaves either the old store or the new one."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.stores.store_digest import digest
from tests.unit.store.builders import opened
from tests.unit.store.crash_child import FATAL_STATUS, log
from tests.unit.store.install_child import BEGINNING, FOLLOWER

REPOSITORY = Path(__file__).resolve().parents[3]
SEED = 4
COUNT = 40
COPIED = 30
TIMEOUT_S = 60

CALLS = "rename,renameat,renameat2,fsync,fdatasync,pwrite64,writev,write,unlink,unlinkat,rmdir,openat"
RENAMES = "rename,renameat,renameat2"

pytestmark = pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")


@pytest.fixture(scope="module")
def leader_copy(tmp_path_factory):
    """Return a copy of the store after COPIED entries of the log."""
    directory = tmp_path_factory.mktemp("leader")
    copy = directory / "copy"
    copy.mkdir()
    with opened(directory / "data") as (leader, _):
        leader.apply(log(SEED, COUNT)[:COPIED])
        leader.flush()
        assert leader.copy(copy)[0] == COPIED
    return copy


@pytest.fixture
def run(leader_copy, tmp_path):
    """Return a function that runs the child under strace, and returns its status, output and system calls."""

    def run(*options):
        copy = tmp_path / "data" / "incoming"
        shutil.copytree(leader_copy, copy)
        output = tmp_path / "calls"
        trace = ["strace", "-f", "-qq", "-y", "-o", str(output), "-e", f"trace={CALLS}", *options]
        child = [sys.executable, "-B", "-m", "tests.unit.store.install_child", str(tmp_path / "data"), str(copy)]
        done = subprocess.run(
            [*trace, *child, str(SEED), str(COUNT)],
            cwd=REPOSITORY,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        if "ptrace" in done.stderr:
            pytest.skip(f"strace may not trace here: {done.stderr.strip()}")
        return done.returncode, done.stdout.splitlines(), output.read_text().splitlines()

    return run


def check_recovery(directory, lines):
    """Check that the store has the reported entries, equals a replay of its prefix, and accepts the rest."""
    reported = max([0, *(int(line.split()[1]) for line in lines if line.startswith("durable"))])
    entries = log(SEED, COUNT)
    with opened(directory, **FOLLOWER) as (store, _), opened(None) as (model, _):
        index, term = store.last_applied()
        assert index >= reported
        assert index <= BEGINNING + 1 or index >= COPIED
        model.apply(entries[:index])
        assert (index, term) == model.last_applied()
        assert digest(store) == digest(model)
        store.apply(entries[index:])
        model.apply(entries[index:])
        assert digest(store) == digest(model)
    return index


def test_copy_is_fsynced_before_the_rename_and_the_rename_before_the_report(run, tmp_path):
    status, lines, calls = run()
    assert (status, lines[-1]) == (0, "closed")
    assert [line for line in lines if not line.startswith("durable")][:2] == [
        f"prepared {COPIED}",
        f"installed {COPIED}",
    ]
    assert f"durable {COPIED}" in lines
    assert check_recovery(tmp_path / "data", lines) == COUNT + 1
    renamed = next(at for at, line in enumerate(calls) if re.search(r"rename\(.*incoming/data\.mdb", line))
    writes = [at for at, line in enumerate(calls[:renamed]) if re.search(r"(pwrite64|writev)\(.*incoming/data", line)]
    syncs = [at for at, line in enumerate(calls[:renamed]) if re.search(r"fdatasync\(.*incoming/data", line)]
    assert len(syncs) == 1
    # The data was synced, then the page that points to it was written through a descriptor that syncs.
    assert len([at for at in writes if at > syncs[0]]) == 1
    assert any(re.search(r"openat\(.*incoming/data\.mdb.*O_(D)?SYNC", line) for line in calls[:renamed])
    behind = [line for line in calls[renamed + 1 :] if "openat(" not in line]
    assert re.search(r"rename\(.*incoming/lock\.mdb.*store/lock\.mdb", behind[0])
    assert re.search(r"fsync\(\d+<.*/data/store>\)", behind[1])
    assert not (tmp_path / "data" / "incoming").exists()


@pytest.mark.parametrize(
    ("calls", "number", "kept"),
    [
        (RENAMES, 1, BEGINNING),  # of the data file
        (RENAMES, 2, COPIED),  # of the lock file
        ("fsync", 4, COPIED),  # of the directory
        ("rmdir", 1, COPIED),  # of the directory that held the copy
        ("fdatasync", 2, BEGINNING),  # of the copy, after its new identity is written
        ("writev", 2, BEGINNING),
        ("pwrite64", 3, BEGINNING),
    ],
)
def test_kill_during_the_installation_leaves_the_old_or_the_new_store(run, tmp_path, calls, number, kept):
    status, lines, _ = run("-e", f"inject={calls}:signal=SIGKILL:when={number}")
    assert status != 0
    assert lines[-1] in (f"prepared {COPIED}", f"durable {BEGINNING}")
    index = check_recovery(tmp_path / "data", lines)
    assert index == kept or index == kept + 1 == BEGINNING + 1


@pytest.mark.parametrize(
    ("calls", "number"),
    [
        *(("fdatasync", 1), ("fsync", 1), ("writev", 1), ("pwrite64", 1), ("pwrite64", 2)),  # creation
        *(("write", number) for number in range(1, 5)),  # the child's output, which has at least five lines
    ],
)
def test_store_recovers_from_a_kill_before_or_after_the_installation(run, tmp_path, calls, number):
    status, lines, _ = run("-e", f"inject={calls}:signal=SIGKILL:when={number}")
    assert status != 0
    assert "closed" not in lines
    check_recovery(tmp_path / "data", lines)


@pytest.mark.parametrize(
    ("calls", "error", "number", "kept"),
    [
        (RENAMES, "EIO", 1, BEGINNING + 1),
        (RENAMES, "EXDEV", 1, BEGINNING + 1),
        (RENAMES, "EIO", 2, COPIED),
        ("fsync", "EIO", 4, COPIED),
    ],
)
def test_failed_installation_stops_the_process_and_leaves_a_whole_store(run, tmp_path, calls, error, number, kept):
    status, lines, _ = run("-e", f"inject={calls}:error={error}:when={number}")
    assert status == FATAL_STATUS
    assert lines[-1].startswith("fatal writing to ")
    assert "store/data.mdb failed" in lines[-1]
    index = check_recovery(tmp_path / "data", lines)
    assert index == kept or index == kept - 1 == BEGINNING


@pytest.mark.parametrize(("calls", "path"), [("fdatasync", "incoming/data.mdb"), ("pwrite64", "incoming/data.mdb")])
@pytest.mark.parametrize("error", ["EIO", "ENOSPC"])
def test_copy_that_cannot_be_written_is_removed_and_the_store_is_unchanged(run, tmp_path, calls, path, error):
    status, lines, _ = run("-P", str(tmp_path / "data" / path), "-e", f"inject={calls}:error={error}")
    assert status == FATAL_STATUS
    assert re.search(rf"fatal .*{path}: .*(Input/output error|No space left)", lines[-1])
    assert check_recovery(tmp_path / "data", lines) in (BEGINNING, BEGINNING + 1)
    assert not (tmp_path / "data" / "incoming").exists()
