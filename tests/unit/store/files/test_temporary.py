"""Covers store/files/temporary.py: the files of a killed process are removed, and those of a running one are kept."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from store.files.temporary import OWNER_FILE, UNCHANGED_MIN_S, TemporaryDirectory
from tests.support.disks.shares import mounted

OWNER = """
import sys
from pathlib import Path
from store.files.temporary import TemporaryDirectory
directory = TemporaryDirectory("ours-", Path(sys.argv[1]))
(directory.path / "file").write_text("secret")
print(directory.path, flush=True)
sys.stdin.read()
"""


@contextmanager
def owner(parent: Path) -> Iterator[tuple[subprocess.Popen[str], Path]]:
    """Yield another process, and the temporary directory that it owns in `parent`."""
    command = [sys.executable, "-c", OWNER, str(parent)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield process, Path(process.stdout.readline().strip())
        finally:
            process.kill()


def test_directories_of_killed_processes_are_removed(tmp_path):
    with owner(tmp_path) as (living, kept):
        for _ in range(2):
            with owner(tmp_path) as (killed, left):
                killed.send_signal(signal.SIGKILL)
                killed.wait()
                assert (left / "file").exists()
        with TemporaryDirectory("ours-", tmp_path) as directory:
            assert directory.stat().st_mode & 0o777 == 0o700
            assert sorted(tmp_path.iterdir()) == sorted([kept, directory])
        assert living.poll() is None
        assert list(tmp_path.iterdir()) == [kept]


def test_cleanup_of_abandoned_temporary_directories_keeps_unrelated_ones(tmp_path, monkeypatch):
    """Cleanup skips symlinks, and directories with another prefix, no owner file or another user as owner."""
    for name in ("theirs-1", "ours-without"):
        (tmp_path / name).mkdir()
    for name in ("theirs-2", "elsewhere"):
        (tmp_path / name).mkdir()
        (tmp_path / name / OWNER_FILE).touch()
    (tmp_path / "ours-link").symlink_to(tmp_path / "elsewhere")
    before = sorted(tmp_path.rglob("*"))
    TemporaryDirectory("ours-", tmp_path).remove()
    assert sorted(tmp_path.rglob("*")) == before
    (tmp_path / "ours-other").mkdir()
    (tmp_path / "ours-other" / OWNER_FILE).touch()
    me = os.geteuid()
    with monkeypatch.context() as patched:
        patched.setattr(os, "geteuid", lambda: me + 1)
        TemporaryDirectory("ours-", tmp_path).remove()
    assert (tmp_path / "ours-other").exists()
    TemporaryDirectory("ours-", tmp_path).remove()
    assert not (tmp_path / "ours-other").exists()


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


@pytest.mark.slow
def test_files_of_a_killed_run_are_removed_from_a_share_and_those_of_a_live_one_stay(shares):
    here, _ = shares
    with owner(here) as (_, live), owner(here) as (killed, _):
        killed.kill()
        killed.wait()
        set_age([live, *live.iterdir()], 2 * UNCHANGED_MIN_S)
        TemporaryDirectory("ours-", here).remove()
        assert list(here.iterdir()) == [live]


@pytest.mark.slow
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
