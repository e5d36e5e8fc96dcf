"""Makes a Python process report how many bytes of malloc's heaps are in use, whenever it receives SIGURG.

Python imports this module at startup if its directory is on PYTHONPATH, so it works with any release of the server.
"""

import ctypes
import os
import signal
from pathlib import Path


class Statistics(ctypes.Structure):
    """glibc's `struct mallinfo2`, which covers all arenas."""

    _fields_ = (("before", ctypes.c_size_t * 7), ("uordblks", ctypes.c_size_t), ("after", ctypes.c_size_t * 2))


def report(*_: object) -> None:
    mallinfo2 = ctypes.CDLL(None).mallinfo2
    mallinfo2.restype = Statistics
    Path(os.environ["MALLOC_REPORT_FILE"]).write_text(f"{mallinfo2().uordblks}\n")


signal.signal(signal.SIGURG, report)
