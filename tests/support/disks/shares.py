"""Presents a directory as another machine would see a network share: through a separate file system and cache.

The file system is bindfs, which forwards locks to the underlying directory.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

MOUNT_TIMEOUT_S = 20


@contextmanager
def mounted(directory: Path, point: Path, *options: str) -> Iterator[Path]:
    """Mount `directory` at `point`. Skips the test if that is not possible."""
    if shutil.which("bindfs") is None:
        pytest.skip("bindfs is not installed")
    if os.geteuid() != 0 or not Path("/dev/fuse").exists():
        pytest.skip("only root can mount, with /dev/fuse")
    point.mkdir()
    command = ["bindfs", "--enable-lock-forwarding", "--multithreaded", *options, str(directory), str(point)]
    subprocess.run(command, check=True, timeout=MOUNT_TIMEOUT_S)
    try:
        yield point
    finally:
        subprocess.run(["umount", "--lazy", str(point)], check=True, timeout=MOUNT_TIMEOUT_S)
