"""The store into which a member copies: its own, or a new one beside it if its own is damaged."""

import asyncio
import shutil
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft.snapshot.files import REMOVAL_THREAD
from raft.state_machine import PreparedSnapshot
from server.cluster.catch_up.calls import ObstacleError
from server.cluster.catch_up.progress import NO_SPACE
from stan_common.memory_budget import MIB
from store.constants import PENDING_MAX_BYTES
from store.errors import StoreError
from store.files.room import CATCH_UP_SHARE, room_in
from store.lmdb.backend import LmdbBackend
from store.lmdb.snapshots.snapshot import PreparedCopy
from store.lmdb.writing.completion import PreparedRecords
from store.store import Callbacks, Store

UNWRITTEN_MAX_BYTES: Final = min(32 * MIB, PENDING_MAX_BYTES)
"""The amount of copied messages in memory at which the copy waits for the disk."""


class CatchUpTarget:
    """Paces the changes to `store`, which is in `directory`.

    The store must be flagged before `flush` or `admit`, because only an incomplete store wakes their waits.
    """

    def __init__(self, store: Store, directory: Path) -> None:
        self.store = store
        self._error = ""
        self._directory = directory
        self._written = asyncio.Event()

    @property
    def failure(self) -> str:
        """Why the store cannot be written, so that the copy must start again in a new one, or ""."""
        return "its store has a damaged page, and must be replaced" if self.store.needs_replacement else self._error

    async def flush(self) -> None:
        """Wait until all changes are durable. Raises ObstacleError if the store must be replaced."""
        await self._write_until(lambda: self.store.is_written)

    def check_fits(self, total_bytes: int) -> None:
        """Raise ObstacleError if a store with that many bytes of messages cannot fit, even in the file's free pages."""
        if self.store.require_maintenance().is_compressing:
            return  # the stored size is not known in advance, and `admit` checks each step

        short_bytes = total_bytes - self._capacity_bytes() - self._room_bytes()
        if short_bytes > 0:
            raise ObstacleError(f"{NO_SPACE}: at least {-(-short_bytes // MIB)} MiB more are needed")

    async def admit(self, size: int) -> None:
        """Wait until `size` more bytes can be written. The store may be unable to use its free pages for them."""
        store = self.store

        def fits() -> bool:
            return 2 * (store.pending_bytes + size) <= self._room_bytes()  # half of a block's pages can be padding

        await self._write_until(lambda: store.is_written or (store.pending_bytes < UNWRITTEN_MAX_BYTES and fits()))
        if not fits():
            raise ObstacleError(NO_SPACE)

    def prepare(self, records: PreparedRecords) -> PreparedSnapshot:
        """Return the snapshot that completes the node's store. All changes must have been written."""
        return records

    def discard(self) -> None:
        """Do nothing: the node's own store keeps what it has copied."""

    def _capacity_bytes(self) -> int:
        """Return the size of the messages that the file can hold, including any that were compressed earlier."""
        space = self.store.require_maintenance().space()
        plain_bytes = sum(channel.total_bytes for channel in self.store.state.channels.values())
        saved_bytes = max(plain_bytes - self.store.pending_bytes - space.live_bytes, 0)
        return self.store.sizes()[0] + saved_bytes

    def _room_bytes(self) -> int:
        return min(room_in(self._directory, CATCH_UP_SHARE), self.store.free_bytes())

    async def _write_until(self, is_done: Callable[[], bool]) -> None:
        self.store.resume_work()
        while not (self.failure or is_done()):
            self.store.write_soon()
            self._written.clear()
            self.store.when_copy_advances(self._written.set)
            await self._written.wait()
        if self.failure:
            raise ObstacleError(self.failure)


class Replacement(CatchUpTarget):
    """A new store in `directory`, which replaces `damaged` once it is complete.

    The rename in `PreparedCopy.install` commits the replacement. After a crash before it, the next start finds
    `damaged` unchanged and removes `directory`, which therefore needs no fsync.
    """

    def __init__(self, damaged: Store, directory: Path) -> None:
        self._damaged = damaged
        loop = asyncio.get_running_loop()

        def post(function: Callable[[], None]) -> None:
            loop.call_soon_threadsafe(function)

        directory.mkdir(mode=0o700)
        try:
            backend = LmdbBackend(damaged.require_maintenance().open_beside(directory), directory)
        except BaseException:
            shutil.rmtree(directory, ignore_errors=True)
            raise

        callbacks = Callbacks(post, lambda _index: None, self._fail)
        super().__init__(
            Store(backend, None, callbacks, tail_max_bytes=0, pending_max_bytes=PENDING_MAX_BYTES), directory
        )

    def prepare(self, records: PreparedRecords) -> PreparedSnapshot:
        """Complete the new store, and return it as a whole snapshot. The node's own store is not changed yet."""
        try:
            self.store.install(records)
            self.store.close()
            environment = self._damaged.require_maintenance().open_beside(self._directory)
        except (StoreError, OSError) as error:
            self._fail(error)
            raise
        return PreparedCopy(self._directory, environment, records.state, records.index, records.term)

    def discard(self) -> None:
        with suppress(StoreError):
            self.store.close()
        # Removing a large file would block the event loop.
        threading.Thread(target=shutil.rmtree, args=(self._directory, True), name=REMOVAL_THREAD).start()

    def _fail(self, error: BaseException) -> None:
        self._error = str(error)
        self._written.set()
