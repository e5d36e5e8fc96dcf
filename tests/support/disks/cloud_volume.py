"""Emulates a cloud provider's block volume below a test host.

Reads and writes of up to 256 KiB share one budget of operations per second, in the order of their arrival, and each
also takes a fixed latency. Unused budget is saved for 100 ms. A flush is free, as on a volume without a volatile cache.
The limits are below the loop device, so they also cover the kernel's writeback and ext4's journal.
"""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.support.disks import hosts


class Operations(NamedTuple):
    reads: int
    writes: int


@dataclass(frozen=True, slots=True)
class CloudVolume:
    """A volume that has no limits at first. `disk` is the image to pass to `running_host`."""

    disk: Path
    _process: subprocess.Popen[str]

    def operations(self) -> Operations:
        """Return the numbers of operations that have begun so far."""
        return self._request("")

    def limit(self, operations_per_s: int, latency_us: int) -> None:
        """Set the budget and the latency. 0 means none."""
        self._request(f"{operations_per_s} {latency_us}")

    def _request(self, line: str) -> Operations:
        assert self._process.stdout is not None
        print(line, file=self._process.stdin, flush=True)
        if not (reply := self._process.stdout.readline()):
            raise subprocess.CalledProcessError(self._process.wait(), self._process.args)
        return Operations(*map(int, reply.split()))


def missing_prerequisite() -> str:
    """Return why this machine cannot run hosts on cloud volumes, or "" if it can."""
    if not (shutil.which("gcc") and Path("/usr/include/fuse3/fuse.h").exists() and os.access("/dev/fuse", os.W_OK)):
        return "a cloud volume needs gcc, libfuse3-dev and access to /dev/fuse"
    return hosts.missing_prerequisite()


@contextmanager
def cloud_volume(size_bytes: int) -> Iterator[CloudVolume]:
    """Provide a temporary volume with an empty file system."""
    with tempfile.TemporaryDirectory(prefix="volume-") as directory:
        program, image, disk = (Path(directory, name) for name in ("cloud_volume", "image", "disk"))
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["gcc", "-O2", "-Wall", "-pthread", "-o", program, source, "-lfuse3"], check=True)
        hosts.create_image(image, size_bytes)
        disk.touch()
        # In its own session, the program survives Ctrl-C until the host has unmounted its file system.
        with subprocess.Popen(
            [program, image, disk], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
        ) as process:
            volume = CloudVolume(disk, process)
            volume.operations()  # The first reply follows the mount.
            yield volume
