"""Makes Python on Linux resemble Python on macOS. As a script, it runs the server that way, and without /proc.

Only Python code is affected: LMDB, nats-server and the kernel remain those of Linux.
`macos_site/sitecustomize.py` applies the same changes to every Python process of a test run.
"""

import ctypes.util  # noqa: F401  if it were imported later, it would need a package that only macOS has
import errno
import fcntl
import os
import runpy
import socket
import sys
import sysconfig
import time
import urllib.request  # noqa: F401  if it were imported later, it would need a C module of macOS
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final
from unittest.mock import patch

F_FULLFSYNC: Final = 51
FULL_SYNC_TEXT: Final = "F_FULLFSYNC of inode {}."

LINUX_ONLY: Final = {
    os: "fdatasync posix_fadvise posix_fallocate O_DIRECT pidfd_open removexattr sched_getaffinity",
    fcntl: "F_SETLEASE F_SETSIG F_GETPIPE_SZ",
    socket: "SO_PEERCRED TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}


@contextmanager
def like_macos(full_sync: Callable[[int], object] = os.fsync) -> Iterator[None]:
    """Remove the Linux-only calls, and add F_FULLFSYNC, which calls `full_sync` with the descriptor."""
    sysconfig.get_config_vars()  # they are loaded from a module that is named after the platform
    real = fcntl.fcntl

    def control(descriptor: int, command: int, argument: int | bytes = 0) -> object:
        return full_sync(descriptor) if command == F_FULLFSYNC else real(descriptor, command, argument)

    with ExitStack() as stack:
        stack.enter_context(patch.object(sys, "platform", "darwin"))
        stack.enter_context(patch.multiple(fcntl, create=True, fcntl=control, F_FULLFSYNC=F_FULLFSYNC))
        stack.enter_context(
            patch.object(os, "process_cpu_count", os.cpu_count, create=True)
        )  # as `os` defines it there
        for module, names in LINUX_ONLY.items():
            for name in vars(module).keys() & names.split():
                stack.callback(setattr, module, name, getattr(module, name))
                delattr(module, name)
        yield


def hide_linux_files() -> None:
    """Make /proc and /sys appear to be missing, until the process exits."""
    real_stat = Path.stat

    def refuse(path: object) -> None:
        if f"{path}/".startswith(("/proc/", "/sys/")):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)

    def audit(event: str, arguments: tuple[object, ...]) -> None:
        if event in ("open", "os.listdir", "os.scandir"):
            refuse(arguments[0])

    def stat(path: Path, *, follow_symlinks: bool = True) -> os.stat_result:
        refuse(path)
        return real_stat(path, follow_symlinks=follow_symlinks)

    sys.addaudithook(audit)
    Path.stat = stat  # there is no audit event for it


def _print_sync(descriptor: int) -> None:
    os.write(1, f"{FULL_SYNC_TEXT.format(os.fstat(descriptor).st_ino)}\n".encode())


if __name__ == "__main__":
    hide_linux_files()
    with like_macos(_print_sync):
        runpy.run_module("server", run_name="__main__", alter_sys=True)
