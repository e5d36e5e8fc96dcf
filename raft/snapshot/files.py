"""Stores snapshots on disk: those created for other members, and the one that is being received.

Each snapshot is one file in its own directory. Snapshots do not outlive the process: leftovers are removed at startup.
"""

import logging
import os
import secrets
import shutil
import threading
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from raft.messages import SNAPSHOT_ID_BYTES
from stan_common.file_checks import exists, glob
from store.files.directory import SNAPSHOT_DIRECTORY
from store.files.room import CATCH_UP_SHARE, require_room, room_in
from store.files.system import open_file, read_at, start_writeback, sync_directory, sync_file, write_at

lazy from .server import OpenSnapshot

logger = logging.getLogger(__name__)

COPY_FILE: Final = "data.mdb"
"""The name of the only file in a snapshot's directory. It must match the name that the store writes and reads."""

OUTGOING_DIRECTORY: Final = "outgoing"
INCOMING_DIRECTORY: Final = "incoming"

REMOVAL_THREAD: Final = "snapshot-removal"

WRITE_OUT_BYTES: Final = 4 * 1024 * 1024
"""Number of received bytes after which asynchronous writeback to the disk is started.

This shortens the fsync at the end of the transfer (measured with 400 MB: 12 ms instead of 150 ms).
"""


def room_to_receive(directory: Path) -> int:
    """Return the size of the largest snapshot that a node with this data directory accepts."""
    try:
        return room_in(directory, CATCH_UP_SHARE)
    except OSError:
        return 0


def bytes_in_transit(directory: Path) -> int:
    """Return the size of the snapshots that the node with this data directory is sending or receiving."""
    size = 0
    with suppress(FileNotFoundError):  # a transfer has just ended
        for path in glob(directory / SNAPSHOT_DIRECTORY, f"*/*/{COPY_FILE}"):
            size += path.stat().st_size
    return size


class FileSnapshot:
    """An outgoing snapshot in a file that is open for reading. Implements `OpenSnapshot`."""

    def __init__(self, snapshot_id: bytes, directory: Path, index: int, term: int, key: bytes) -> None:
        """Open the snapshot in `directory` and take ownership of the directory.

        `index` and `term` identify the snapshot's last entry. Raises OSError.
        """
        self.snapshot_id = snapshot_id
        self.index = index
        self.term = term
        self.key = key
        self._directory = directory
        self._descriptor = open_file(directory / COPY_FILE, os.O_RDONLY)
        self.size = os.fstat(self._descriptor).st_size

    def read(self, offset: int, length: int) -> bytes:
        """Return exactly `length` bytes from `offset`. Raises OSError."""
        data = read_at(self._descriptor, length, offset)
        while len(data) < length:
            more = read_at(self._descriptor, length - len(data), offset + len(data))
            if not more:
                raise OSError(
                    f"truncated snapshot: {self._directory / COPY_FILE} ends at byte {offset + len(data)},"
                    f" expected {self.size}"
                )
            data += more
        return data

    def close(self) -> None:
        """Close the snapshot and remove its files in a background thread."""
        _remove_soon(self._descriptor, self._directory)


class FileSink:
    """Writes an incoming snapshot to a file. Implements `Sink`."""

    def __init__(self, directory: Path) -> None:
        """Create `directory` and an empty snapshot file in it. Raises OSError."""
        self._directory = directory
        directory.mkdir(mode=0o700)
        try:
            self._descriptor = open_file(directory / COPY_FILE, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        except OSError:
            _remove(directory)
            raise
        self._unflushed: tuple[int, int] | None = None
        """Start and end offset of the written range for which writeback has not been started, or None."""

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write `data` at `offset`. Raises OSError."""
        end = offset + len(data)
        unwritten = memoryview(data)
        while unwritten:
            written_bytes = write_at(self._descriptor, [unwritten], end - len(unwritten))
            unwritten = unwritten[written_bytes:]

        # Chunks can arrive out of order, so the range can grow at either end.
        first, last = self._unflushed or (offset, end)
        first = min(first, offset)
        last = max(last, end)
        if last - first < WRITE_OUT_BYTES:
            self._unflushed = (first, last)
        else:
            start_writeback(self._descriptor, first, last - first)
            self._unflushed = None

    def finish(self) -> Path:
        """Fsync and close the snapshot, and return its directory, which the caller then owns.

        Raises OSError, after which the caller must call `discard`.
        """
        sync_file(self._descriptor)
        sync_directory(self._directory)
        sync_directory(self._directory.parent)
        os.close(self._descriptor)
        return self._directory

    def discard(self) -> None:
        """Close the incomplete snapshot and remove its files in a background thread."""
        _remove_soon(self._descriptor, self._directory)


class SnapshotFiles:
    """The directory that holds all incoming and outgoing snapshots.

    It must be on the same file system as the state machine's data, so that a snapshot can be installed by renaming it.
    """

    def __init__(self, directory: Path) -> None:
        """Create the snapshot directories, removing anything that an earlier process left in them. Raises OSError."""
        self._outgoing = directory / OUTGOING_DIRECTORY
        self._incoming = directory / INCOMING_DIRECTORY
        self._numbers = count(1)
        for path in (self._outgoing, self._incoming):
            if exists(path):
                shutil.rmtree(path)
            path.mkdir(mode=0o700, parents=True)

    def create(
        self,
        copy: Callable[[Path], tuple[int, int]],
        run_in_thread: Callable[[Callable[[], FileSnapshot], Callable[[FileSnapshot | BaseException], None]], None],
        done: Callable[[OpenSnapshot | BaseException], None],
        copy_key: Callable[[], bytes],
    ) -> None:
        """Create an outgoing snapshot by running `copy` in a thread, and pass the snapshot or the error to `done`.

        `copy` fills a new directory and returns the index and term of the snapshot's last entry. `copy_key` is then
        called in the same thread, and returns the key needed to read the snapshot.
        """
        snapshot_id = secrets.token_bytes(SNAPSHOT_ID_BYTES)
        directory = self._outgoing / snapshot_id.hex()

        def create_copy() -> FileSnapshot:
            _make_scratch(self._outgoing)
            directory.mkdir(mode=0o700)
            try:
                index, term = copy(directory)
                return FileSnapshot(snapshot_id, directory, index, term, copy_key())
            except BaseException:
                _remove(directory)
                raise

        run_in_thread(create_copy, done)

    def open_sink(self, size: int) -> FileSink:
        """Open a file for an incoming snapshot of `size` bytes.

        Raises OSError, including when the snapshot would fill the disk (O604).
        """
        directory = self.incoming_path()
        require_room(self._incoming, size, "the snapshot", "enlarge the volume", share=CATCH_UP_SHARE)
        return FileSink(directory)

    def incoming_path(self) -> Path:
        """Return an unused path for the directory of an incoming store. Raises OSError."""
        _make_scratch(self._incoming)
        return self._incoming / str(next(self._numbers))


def _make_scratch(directory: Path) -> None:
    """Create a directory for transfers again, in case a job that cleans up old files has removed it while it was empty.

    This fails if the data directory is gone, because a wipe must not be undone.
    """
    directory.parent.mkdir(mode=0o700, exist_ok=True)
    directory.mkdir(mode=0o700, exist_ok=True)


def _remove_soon(descriptor: int, directory: Path) -> None:
    """Close and remove a snapshot in a background thread.

    Removing a large file would block the event loop for longer than a leader may be unresponsive (measured: 0.5 s for
    512 MB).
    """

    def remove() -> None:
        with suppress(OSError):  # a delayed write error is irrelevant for a discarded file
            os.close(descriptor)
        _remove(directory)

    threading.Thread(target=remove, name=REMOVAL_THREAD).start()


def _remove(directory: Path) -> None:
    """Remove a snapshot's directory. A failure is only logged: it wastes disk space until the next start."""
    try:
        shutil.rmtree(directory)
    except OSError as error:
        logger.warning("failed to remove a snapshot directory=%s error=%s", directory, error)
