"""Holds the database's lock while the server runs, and renews it every second even if nothing is written (O524, O566).

The renewals are also the first to detect that the database has become unreachable or has recovered.

The lock's owner name identifies the process, so a server that restarts on the same machine after being killed does not
have to wait for the lock to expire.
"""

import hashlib
import logging
import os
import secrets
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from store.errors import DatabaseConflictError, DatabaseError, DirectoryInUseError, LockLostError
from store.sql.database import Database
from store.sql.lock_row import RENEWAL_S, LockRow
from store.sql.outage import repeat_if_lost

logger = logging.getLogger(__name__)

MACHINE_CHARACTERS: Final = 12
START_TIME_FIELD: Final = 19
"""Index of the start time among the fields of /proc/PID/stat that follow the program name."""


def process_name(pid: int | None = None) -> str:
    """Return a unique name of at most 30 characters for a process in this machine and container.

    `pid` defaults to the current process. The name is empty if the process does not exist or /proc is unavailable.
    """
    number = os.getpid() if pid is None else pid
    try:
        status = Path(f"/proc/{number}/stat").read_text(encoding="utf-8", errors="replace")
        machine = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii") + str(
            Path("/proc/self/ns/pid").readlink()
        )
    except OSError:
        return ""
    started = int(status.rpartition(")")[2].split()[START_TIME_FIELD])
    return f"{hashlib.sha256(machine.encode()).hexdigest()[:MACHINE_CHARACTERS]}.{number:x}.{started:x}"


def has_exited(owner: str) -> bool:
    """Return whether the lock owner `owner` was a process in this machine and container that has since exited."""
    machine, _, rest = owner.partition(".")
    pid = rest.partition(".")[0]
    try:
        is_local = process_name().partition(".")[0] == machine
        return is_local and process_name(int(pid, 16)) != owner
    except ValueError:
        return False


class LockKeeper:
    """Holds the lock of `database` from `take` until `release`, renewing it in a background thread."""

    def __init__(self, database: Database, on_lost: Callable[[BaseException], None]) -> None:
        """Create the keeper. `on_lost` is called once, from another thread, if the lock is lost."""
        self._database = database
        self._on_lost = on_lost
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="sql-lock", daemon=True)
        # Without /proc the name is random, so a restart waits for the lock to expire. An empty name means a free lock.
        self.lock_row = LockRow(database, process_name() or secrets.token_hex(MACHINE_CHARACTERS))
        self.last_error = ""
        """The error of the last renewal, or empty if the database responded. A successful write also clears it."""

    def take(self) -> None:
        """Acquire the lock and keep renewing it. Raises DirectoryInUseError if it is held (O459), or DatabaseError."""
        if not repeat_if_lost(self._acquire):
            raise DirectoryInUseError(self._database.place)
        self._thread.start()

    def _acquire(self) -> bool:
        with self._database.transaction() as connection:
            owners = [str(owner) for (owner,) in connection.rows("SELECT id FROM StoreLock") if owner]
        for owner in owners:
            if has_exited(owner):
                LockRow(self._database, owner).release()
        return self.lock_row.acquire()

    def release(self) -> None:
        self._stopped.set()
        if self._thread.is_alive():
            self._thread.join()
            try:
                self.lock_row.release()
            except DatabaseError as error:
                logger.debug("failed to release the store lock: %s", error)  # the lock will expire

    def _run(self) -> None:
        while not self._stopped.wait(RENEWAL_S):
            try:
                self.lock_row.renew()
                self.last_error = ""
            except LockLostError as error:
                self._on_lost(error)
                return
            except DatabaseError as error:
                self.last_error = "" if isinstance(error, DatabaseConflictError) else str(error)
                logger.debug("failed to renew the store lock: %s", error)  # the writer logs it as an error
