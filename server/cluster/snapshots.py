"""Creates and installs store snapshots for Raft. Blocking work runs in a thread, and callbacks on the event loop."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from raft.snapshot.files import FileSink, SnapshotFiles
from raft.snapshot.server import OpenSnapshot
from raft.state_machine import PreparedSnapshot, SnapshotStore
from store.files.directory import SNAPSHOT_DIRECTORY
from store.files.room import SNAPSHOT_SHARE, require_room
from store.files.volume import read_volume

T = TypeVar("T")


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

    def _run(self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        def ended(future: Future[T]) -> None:
            error = future.exception()
            result = future.result() if error is None else error
            self._loop.call_soon_threadsafe(done, result)

        self._thread.submit(work).add_done_callback(ended)
