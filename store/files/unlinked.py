"""Frees the disk space of a large unlinked file in small steps.

Closing the last descriptor would free all its disk blocks at once, which stalls every fsync on the file system
(measured on ext4: up to 0.2 s for 5 GB).
"""

import os
import time
from contextlib import suppress
from typing import Final

from store.files.system import is_only_user, sync_data

STEP_BYTES: Final = 4 * 1024 * 1024
"""The number of bytes freed in one step."""
PAUSE_S: Final = 0.01
"""The pause after each truncation step, in seconds, so that writes to the Raft journal can use the disk."""


def close_gradually(descriptor: int) -> None:
    """Truncate the file in steps, then close it. Blocks until done.

    A file that is still linked, or is open elsewhere, is closed without being truncated.
    """
    try:
        with suppress(OSError):  # closing frees the rest
            if is_only_user(descriptor):
                for size in range(os.fstat(descriptor).st_size - STEP_BYTES, 0, -STEP_BYTES):
                    os.ftruncate(descriptor, size)
                    sync_data(descriptor)
                    time.sleep(PAUSE_S)
    finally:
        os.close(descriptor)
