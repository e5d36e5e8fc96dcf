"""Mounts small volumes, resizes them and fills them."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from store.files.room import shortage
from tests.support.servers.failed_starts import exit_status

LOW_SPACE = "stan: publish refused, disk space is low"
MIB = 1024 * 1024


def mount_tmpfs(directory: Path, options: str) -> None:
    """Mount a tmpfs, or skip the test where that is not allowed."""
    mount = shutil.which("mount")
    if os.geteuid() != 0 or mount is None:
        pytest.skip("mounting a small file system needs root")
    status, output = exit_status([mount, "-t", "tmpfs", "-o", options, "tmpfs", str(directory)])
    if status != 0:
        pytest.skip(f"mounting a small file system is not allowed here: {output.strip()}")


def remount(directory: Path, options: str) -> None:
    """Change the options of a mounted tmpfs."""
    status, output = exit_status(["mount", "-o", f"remount,{options}", str(directory)])
    assert status == 0, output


@contextmanager
def volume(directory: Path, size_mib: int) -> Iterator[Path]:
    """Mount a tmpfs of the given size on the directory."""
    directory.mkdir(parents=True)
    mount_tmpfs(directory, f"size={size_mib}m")
    try:
        yield directory
    finally:
        subprocess.run(["umount", str(directory)], check=True)


@contextmanager
def other_mount_namespace() -> Iterator[None]:
    """Keep the file systems that are mounted now alive, as a namespace that a concurrent test creates does."""
    command = ["unshare", "--mount", "sh", "-c", "echo; read -r _"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        assert other.stdout.readline(), "unshare could not create a mount namespace"
        yield


def fill(disk: Path) -> None:
    """Use up all free space, even while other processes are writing."""
    with (disk / "filler").open("wb") as filler:
        size = 0
        while free := os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize:
            with suppress(OSError):
                os.posix_fallocate(filler.fileno(), size, free)
                size += free


def du(*directories: Path | str) -> int:
    """Return the total that `du` shows for the directories, which it rounds up to KiB."""
    done = subprocess.run(["du", "-skc", *directories], capture_output=True, check=False)  # files may vanish
    return int(done.stdout.splitlines()[-1].split()[0]) * 1024


class FakeDisk:
    """A volume on which maintenance may write `spare_bytes`."""

    spare_bytes = 1 << 60

    def store_shortage(self, task: str, size: int) -> str:
        return shortage("here", task, size, self.spare_bytes)

    def stream_shortage(self, task: str, size: int, _backlog_bytes: int) -> str:
        return self.store_shortage(task, size)

    def count_stream_write(self, size: int) -> None:
        self.spare_bytes -= size
