"""Writes batches of records to the journal in a thread, and reports when each is durable.

Rules:

- Completion is reported through `post` (such as `loop.call_soon_threadsafe`). No callback runs within `submit`.
- The first failure stops the writer: `on_failure` is posted once, and nothing more is written. A failed fsync is not
  retried, because the kernel may have dropped the dirty pages and would report the retry as successful.
"""

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from enum import Enum, auto
from queue import Empty, SimpleQueue
from time import perf_counter
from typing import NamedTuple, Protocol

from raft.constants import PREPARE_IDLE_S
from raft.errors import InvariantError, JournalInUseError, SyncFailedError
from store.errors import StoreError

from .files import JournalFiles
from .log import WriteGroup

logger = logging.getLogger(__name__)

type Done = Callable[[WriteGroup], object]
"""The callback that receives a write group once it has been written."""


class Post(Protocol):
    """A function that schedules `callback(argument)` on the event loop of the writer's owner."""

    def __call__[T](self, callback: Callable[[T], object], argument: T, /) -> object:
        """Schedule the callback. This may be called from another thread."""


class WriteTotals(NamedTuple):
    """A journal writer's counters since startup. All are zero for an in-memory journal."""

    writes: int = 0
    write_s: float = 0.0
    """Total duration of all writes in seconds, including their fsyncs."""
    record_bytes: int = 0


class JournalWriter(Protocol):
    """Persists write groups, one at a time. `FileWriter` and `MemoryWriter` implement it."""

    def sync(self) -> None:
        """Request an fsync of everything written so far, without waiting. Used when per-write fsync is turned off."""

    def shrink(self) -> None:
        """Request that unneeded journal files be deleted after the submitted writes. Does not wait."""

    def totals(self) -> WriteTotals:
        """Return the counters of the completed writes, without touching the disk."""

    def disk_bytes(self) -> int:
        """Return the size of the journal's files. This scans the journal directory."""

    def submit(self, group: WriteGroup, done: Done) -> None:
        """Write and fsync a batch of records, and then call `done(group)` on the event loop."""

    def close(self) -> None:
        """Finish the submitted writes and stop the writer. Blocks until it has stopped."""


class MemoryWriter:
    """The writer that goes with a `MemoryLog`, which has nothing to write."""

    def submit(self, group: WriteGroup, done: Done) -> None:  # noqa: ARG002
        raise InvariantError(f"a node without a journal has records to write, up to entry {group.last_index}")

    def sync(self) -> None:
        """Do nothing: there are no files to fsync."""

    def shrink(self) -> None:
        """Do nothing: there are no files."""

    def totals(self) -> WriteTotals:
        return WriteTotals()

    def disk_bytes(self) -> int:
        return 0

    def close(self) -> None:
        """Do nothing: there is no thread to stop and no file to close."""


class FileWriter:
    """Writes the journal in a daemon thread, which owns `files` and closes them when it exits.

    Any write can hang, however fast the disk usually is, so the event loop never writes. `post` must be thread-safe.
    """

    def __init__(
        self,
        files: JournalFiles,
        *,
        post: Post,
        on_failure: Callable[[BaseException], object],
        guard: Callable[[], None],
    ) -> None:
        """Start the writer thread. `guard` is called before each write, and raises if writing is no longer allowed."""
        self._files = files
        self._post = post
        self._on_failure = on_failure
        self._guard = guard
        self._writes = 0
        self._write_s = 0.0
        self._record_bytes = 0
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="journal-writer", daemon=True)
        self._thread.start()

    def submit(self, group: WriteGroup, done: Done) -> None:
        """Queue `group` for writing. After a failure or `close`, `done` is never called."""
        self._jobs.put((group, done))

    def sync(self) -> None:
        """Queue an fsync of everything written so far for the writer thread. A failure stops the writer."""
        self._jobs.put(_Maintenance.SYNC)

    def shrink(self) -> None:
        """Queue the deletion of obsolete and spare segments for the writer thread. A failure stops the writer."""
        self._jobs.put(_Maintenance.SHRINK)

    def call[T](self, function: Callable[[JournalFiles], T]) -> Future[T]:
        """Queue `function` for the writer thread. After a failure or `close`, the future never completes."""
        result: Future[T] = Future()
        result.set_running_or_notify_cancel()

        def job() -> None:
            try:
                result.set_result(function(self._files))
            except (OSError, StoreError, JournalInUseError) as error:
                result.set_exception(error)

        self._jobs.put(job)
        return result

    def totals(self) -> WriteTotals:
        return WriteTotals(self._writes, self._write_s, self._record_bytes)

    def disk_bytes(self) -> int:
        return self._files.disk_bytes()

    def close(self) -> None:
        """Finish the submitted writes, stop the thread and close the files. Blocks until the thread has exited."""
        self._jobs.put(None)  # stops the thread
        self._thread.join()

    def _run(self) -> None:
        try:
            while (job := self._next_job()) is not None:
                if isinstance(job, tuple):
                    self._write(*job)
                elif callable(job):
                    job()
                elif job is _Maintenance.SYNC:
                    self._files.sync()
                elif self._files.can_shrink:
                    self._guard()
                    self._files.shrink()
            self._finish()
        except BaseException as error:  # noqa: BLE001  # whatever stopped the thread, the owner must stop too
            self._post(self._on_failure, error)
        finally:
            self._files.close()

    def _finish(self) -> None:
        """Record in the journal that this is an orderly stop."""
        try:
            self._guard()
            self._files.finish()
        except (SyncFailedError, StoreError, OSError) as error:  # the next start treats this stop as a crash
            logger.warning("cannot record the extent of the journal: %s", error)

    def _write(self, group: WriteGroup, done: Done) -> None:
        self._guard()
        begin = perf_counter()
        self._files.write(group)
        self._write_s += perf_counter() - begin
        self._writes += 1
        self._record_bytes += group.record_bytes

        self._post(done, group)
        self._files.recycle()

    def _next_job(self) -> _Job | None:
        """Wait for the next job and return it, preallocating journal files while the queue is empty."""
        while self._files.can_prepare:
            try:
                return self._jobs.get(timeout=PREPARE_IDLE_S)
            except Empty:
                self._guard()
                self._files.prepare()
        return self._jobs.get()


class _Maintenance(Enum):
    SYNC = auto()
    SHRINK = auto()


type _Job = tuple[WriteGroup, Done] | _Maintenance | Callable[[], None]
