"""Replaces `os.pidfd_open`, which conda-forge's Python lacks."""

import ctypes
import os

SYS_PIDFD_OPEN = 434
"""The number of the system call, which x86-64 and ARM64 share."""


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits. Raises ProcessLookupError."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return descriptor
