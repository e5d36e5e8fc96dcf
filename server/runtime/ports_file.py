"""Writes the ports file, which lists the URLs that the server listens on, in the format of nats-server (O121).

The format is `{"nats": ["nats://host:port", ...], "monitoring": ["http://host:port", ...]}`. A key without URLs is
omitted.

The file stays locked while the server runs. The next server that writes a ports file in the same directory removes the
unlocked files of servers that were killed.
"""

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from server.errors import OptionError, os_reason
from stan_common.file_checks import glob
from store.files.system import open_file, try_lock
from store.files.temporary import is_abandoned

FILE_MODE: Final = 0o644
"""The permissions of the ports file, before the umask. Other users must be able to read it. Source: nats-server."""

_NAME: Final = "nats-streaming-server_{}.ports"
_OPTION: Final = "--ports_file_dir"


class PortsFile:
    """The file in `directory` that lists the URLs on which the server process `pid` listens."""

    def __init__(self, directory: str, pid: int) -> None:
        self.path = Path(directory, _NAME.format(pid))
        self._lock: int | None = None
        """The descriptor that holds the lock on the ports file, or None if no file has been written."""

    def write(self, *, nats: Sequence[str], monitoring: Sequence[str]) -> None:
        """Write or replace the ports file atomically. Raises OptionError."""
        urls = {kind: list(given) for kind, given in (("nats", nats), ("monitoring", monitoring)) if given}
        # The temporary name must not end in `.ports`, because programs search for that suffix.
        draft = self.path.with_name(self.path.name + ".tmp")
        try:
            if self._lock is None:
                self._remove_abandoned()
            draft.unlink(missing_ok=True)  # left by an earlier process with the same PID
            descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE)
            try:
                with os.fdopen(descriptor, "w", encoding="utf-8") as file:
                    json.dump(urls, file, separators=(",", ":"))
                lock = open_file(draft, os.O_RDWR)
                try:
                    with suppress(OSError):  # a file system without locks
                        try_lock(lock)
                    draft.replace(self.path)
                except OSError:
                    os.close(lock)
                    raise
            except OSError:
                draft.unlink(missing_ok=True)
                raise
        except OSError as error:
            raise self._error("written", error) from error
        self._unlock()
        self._lock = lock

    def remove(self) -> None:
        """Remove the ports file. Does nothing if it was never written or is already gone. Raises OptionError."""
        if self._lock is None:
            return
        try:
            self.path.unlink(missing_ok=True)
        except OSError as error:
            raise self._error("removed", error) from error
        finally:
            self._unlock()

    def _unlock(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def _remove_abandoned(self) -> None:
        for path in glob(self.path.parent, _NAME.format("*")):
            if is_abandoned(path):
                path.unlink(missing_ok=True)

    def _error(self, verb: str, error: OSError) -> OptionError:
        text = f"ports file {self.path} cannot be {verb}: {os_reason(error)}"
        return OptionError(text, option=_OPTION)
