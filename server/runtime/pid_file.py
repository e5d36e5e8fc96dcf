"""Writes the PID file (O84).

A failed startup neither overwrites the PID file of a running server nor leaves one of its own. Each server locks its
PID file. A second server that is started by mistake finds the file locked, and overwrites it only if its own startup
succeeds.
"""

import logging
import os
import stat
from pathlib import Path
from types import TracebackType
from typing import Final

from stan_common.file_checks import is_file
from store.files.system import try_lock

logger = logging.getLogger(__name__)

FILE_MODE: Final = 0o660
"""The permissions of a new PID file. Source: O84."""


class PidFile:
    """The PID file at `path`, which may also be a device.

    It is locked until the `with` block ends, and is not removed afterwards (O236).
    """

    def __init__(self, path: str) -> None:
        """Write the PID file, unless a running server has locked it. Raises OSError."""
        self._path = path
        self._is_written = False
        self._lock = os.open(path, os.O_WRONLY | os.O_CREAT, FILE_MODE)
        try:
            if _is_free(self._lock):
                self._write()
        except BaseException:
            os.close(self._lock)
            raise

    def __enter__(self) -> None:
        """Do nothing, because the constructor has already taken the lock."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        os.close(self._lock)

    def take_over(self) -> None:
        """Write the PID file after a successful startup, if it was skipped earlier because another server locked it."""
        if not self._is_written:
            try:
                self._write()
            except OSError as error:
                logger.error("Could not write pidfile: %s", error)  # noqa: TRY400  a configuration error needs no traceback

    def remove(self) -> None:
        """Remove the PID file after a failed startup, if this process wrote it."""
        path = Path(self._path)
        if self._is_written and is_file(path):
            try:
                path.unlink()
            except OSError as error:
                logger.warning("could not remove the pid file after the failed start: %s", error)

    def _write(self) -> None:
        with open(self._path, "w", encoding="ascii") as file:  # noqa: PTH123  Path would normalize the name
            file.write(str(os.getpid()))
        self._is_written = True


def _is_free(descriptor: int) -> bool:
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        return True  # a device can be shared
    try:
        return try_lock(descriptor)
    except OSError:  # a file system without locks
        return True
