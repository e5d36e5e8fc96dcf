"""Creates and installs store snapshots for Raft. Blocking work runs in a thread, and callbacks on the event loop.

A follower installs a whole snapshot as follows. `server.cluster.catch_up` copies only the missing messages instead.

**Lock.** The server holds the data directory's lock throughout. `install` stops the store's writer thread and blocks
the event loop, so no entry is applied or written while the store is replaced.

**Order of writes.**

1. `open_sink` receives the file in a directory of its own, and fsyncs it.
2. `prepare` verifies the file, and commits this node's identity and data keys to it. It is now a valid store.
3. `install` renames it over the data file, and fsyncs the store's directory. **This commits the installation.**
   An SQL store instead commits one database transaction that replaces all rows.
4. Raft resets the journal, unless that contains the snapshot's last entry, and acknowledges the snapshot once the reset
   is durable. An earlier reset would discard entries that the old store needs.

**After a crash or a power failure:**

- Before the rename, the old store and the journal are intact. The next start deletes the received file, even a verified
  one, and the leader offers a snapshot again.
- Between the rename and the fsync, the data file is either the whole old store or the whole snapshot. The next start
  fsyncs the directory before Raft relies on that file.
- After the fsync, the snapshot is the store. If step 4 is missing, the next start resets the journal
  (`raft.journal.alignment`).

An error in step 1 or 2 only discards the snapshot. An error in step 3 stops the node, because it cannot know which
store the next start will find.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from raft.snapshot.files import FileSink, SnapshotFiles
from raft.snapshot.server import OpenSnapshot
from raft.state_machine import PreparedSnapshot, SnapshotStore
from store.files.directory import SNAPSHOT_DIRECTORY
from store.files.room import SNAPSHOT_SHARE, require_room
from store.files.volume import read_volume


class Snapshots:
    """Creates and installs the snapshots of one store."""

    def __init__(
        self,
        store: SnapshotStore,
        data_directory: Path,
        loop: asyncio.AbstractEventLoop,
        *,
        request_scrub: Callable[[], None],
        may_mend: Callable[[], bool],
    ) -> None:
        self.request_scrub = request_scrub
        """Called whenever another node has requested a whole snapshot, or a record that is damaged."""
        self.may_mend = may_mend
        """Returns whether this node should accept a snapshot with damaged messages."""
        self._store = store
        self._directory = data_directory
        self.files = SnapshotFiles(data_directory / SNAPSHOT_DIRECTORY)
        self._loop = loop
        self._is_closed = False
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="snapshot")

    def open_sink(self, size: int) -> FileSink:
        self._store.write_soon()  # mending a damaged snapshot reads this node's messages from disk
        return self.files.open_sink(size)

    def prepare(self, directory: Path, key: bytes, done: Callable[[PreparedSnapshot | BaseException], None]) -> None:
        may_mend = self.may_mend()
        self._run(lambda: self._store.prepare(directory, key, may_mend=may_mend), done)

    def install(self, prepared: PreparedSnapshot) -> None:
        self._store.install(prepared)

    def close(self) -> None:
        """Wait for snapshot work in progress, which still uses the store."""
        self._is_closed = True
        self._thread.shutdown()

    def is_small(self) -> bool:
        """Return whether a snapshot is smaller than the disk reserve, and so might fit on a nearly full member.

        Members do not report the size of their reserve, so this node's is assumed.
        """
        try:
            return self._store.copy_bytes() < read_volume(self._directory).reserve_bytes
        except OSError:
            return False

    def create(self, done: Callable[[OpenSnapshot | BaseException], None]) -> None:
        self.request_scrub()  # a member that rejects a snapshot does not report that, but requests another one
        self._store.when_durable(lambda: self._create(done))  # a member that has lost its store needs recent entries

    def _create(self, done: Callable[[OpenSnapshot | BaseException], None]) -> None:
        if self._is_closed:
            return
        size = self._store.copy_bytes()

        def copy(directory: Path) -> tuple[int, int]:
            require_room(directory, size, "the snapshot", "enlarge the volume", share=SNAPSHOT_SHARE)
            return self._store.copy(directory)

        self.files.create(copy, self._run, done, self._store.copy_key)

    def _run[T](self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        def ended(future: Future[T]) -> None:
            error = future.exception()
            result = future.result() if error is None else error
            self._loop.call_soon_threadsafe(done, result)

        self._thread.submit(work).add_done_callback(ended)
