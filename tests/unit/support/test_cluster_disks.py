"""On the harness's disks, a power cut keeps only fsynced data, and a full disk stays full until it is freed."""

import errno
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import disks
from tests.support.cluster.capabilities import Capability, require
from tests.support.cluster.disks import ImageDisk, PlainDisk
from tests.support.disks.volumes import other_mount_namespace

pytestmark = pytest.mark.slow

SIZE_BYTES = 64 * 1024 * 1024


@pytest.fixture
def disk() -> Iterator[ImageDisk]:
    """Create a small disk for the test."""
    require(Capability.IMAGE_DISKS)
    directory = disks.run_directory()
    made = ImageDisk(directory / "disk", SIZE_BYTES)
    yield made
    made.close()
    directory.rmdir()


def test_power_cut_keeps_synced_writes_and_drops_the_others(disk: ImageDisk) -> None:
    """F9: of two writes to one file, only the fsynced one survives. A file that was never fsynced is lost."""
    file = disk.path / "journal"
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT)
    os.write(descriptor, b"synced")
    os.fsync(descriptor)
    directory = os.open(disk.path, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)
    os.write(descriptor, b" and lost")
    (disk.path / "never-synced").write_bytes(b"lost")
    disk.cut_power()
    with pytest.raises(OSError, match="error"):
        os.fsync(descriptor)
    os.close(descriptor)
    disk.restore_power()
    assert file.read_bytes() == b"synced"
    left = disk.path / "never-synced"
    assert not left.exists() or left.read_bytes() == b""


def test_fsynced_data_survives_several_power_cuts(disk: ImageDisk) -> None:
    """F9."""
    for number in range(3):
        with (disk.path / str(number)).open("wb") as file:
            file.write(b"x")
            file.flush()
            os.fsync(file.fileno())
        descriptor = os.open(disk.path, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)
        disk.cut_power()
        disk.restore_power()
    assert [(disk.path / str(number)).read_bytes() for number in range(3)] == [b"x"] * 3


def test_power_returns_while_another_mount_namespace_has_the_disk_mounted(disk: ImageDisk) -> None:
    with other_mount_namespace():
        disk.cut_power()
        disk.restore_power()
        assert (disk.path / "file").write_bytes(b"x") == 1


def test_full_disk_refuses_writes_until_freed(disk: ImageDisk) -> None:
    """F10."""
    disk.fill()
    with pytest.raises(OSError) as failure:
        (disk.path / "file").write_bytes(bytes(1024 * 1024))
    assert failure.value.errno == errno.ENOSPC
    disk.free()
    (disk.path / "file").write_bytes(bytes(1024 * 1024))


def test_disk_can_be_filled_until_a_given_amount_is_free(disk: ImageDisk) -> None:
    """F10: the free space is close to the requested amount, and does not exceed it."""
    disk.fill(8 * 1024 * 1024)
    status = os.statvfs(disk.path)
    assert 7 * 1024 * 1024 <= status.f_bavail * status.f_frsize <= 8 * 1024 * 1024


def test_disk_left_by_a_killed_run_is_removed_by_the_next_run() -> None:
    require(Capability.IMAGE_DISKS)
    script = (
        "import os, signal\n"
        "from tests.support.cluster.disks import ImageDisk, run_directory\n"
        f"disk = ImageDisk(run_directory() / 'disk', {SIZE_BYTES})\n"
        "print(disk.path, flush=True)\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    maker = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    left = Path(maker.stdout.strip())
    disks.remove_leftovers()
    assert not left.is_mount()
    assert not left.parents[1].exists()


def test_power_cut_on_a_plain_disk_raises_instead_of_doing_nothing() -> None:
    directory = disks.run_directory()
    disk = PlainDisk(directory / "disk")
    with pytest.raises(NotImplementedError, match="power"):
        disk.cut_power()
    disk.close()
    directory.rmdir()
