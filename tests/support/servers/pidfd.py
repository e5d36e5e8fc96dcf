"""Replaces `os.pidfd_open`, which conda-forge's Python lacks."""

import ctypes
import os

SYS_PIDFD_OPEN = 434
"""The same on every architecture."""


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits. Raises ProcessLookupError."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return descriptor
