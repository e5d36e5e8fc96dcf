"""The real store on a real LMDB file, with its threads replaced by callbacks in virtual time."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from raft.state_machine import CommittedEntry
from store.constants import PENDING_MAX_BYTES, TAIL_MAX_BYTES
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.errors import CorruptionError, StoreError
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.reading.reader import CommitReader
from store.lmdb.writing.completion import PreparedRecords
from store.machine.state import Channel, Result, State
from store.persistence.backend import Transaction
from store.persistence.reads import StoreReader
from store.store import Callbacks, Store

from .violation import ViolationError

if TYPE_CHECKING:
    from .host import Process

COMPACTION_STEP_BYTES: Final = 16 * 1024
"""A step so small that a compaction spans several transactions, and crashes interrupt it."""

type Ranges = dict[int, tuple[int, int]]
"""The first and last sequence of each channel, by its ID."""


@dataclass(slots=True)
class Pace:
    """The speed and reliability of the stores' background work, in seconds and probabilities."""

    write_s: float
    snapshot_failure: float
    failed_at: float = float("-inf")
    """When work on a snapshot last failed."""


def _backend(directory: Path, identity: StoreIdentity, key: OperatorKey | None = None) -> LmdbBackend:
    directory.mkdir(parents=True, exist_ok=True)
    environment = open_environment(directory, identity, is_synced=False, operator_key=key, is_random=True)
    return LmdbBackend(environment, directory)


def offline_store(directory: Path, identity: StoreIdentity) -> Store:
    """Open a store outside any process. It writes only when it is closed."""
    callbacks = Callbacks(lambda _call: None, lambda _index: None, lambda _error: None)
    return Store(
        _backend(directory, identity),
        None,
        callbacks,
        tail_max_bytes=TAIL_MAX_BYTES,
        pending_max_bytes=PENDING_MAX_BYTES,
    )


def copied_ranges(state: State) -> Ranges | None:
    """Return None unless the store is flagged as incomplete."""
    if not state.is_incomplete:
        return None
    return {number: (one.first_seq, one.last_seq) for number, one in state.channels_by_id.items()}


class DirectReads(StoreReader):
    """Reads a node's messages for a check, through LMDB. It neither uses nor changes the node's loader and caches."""

    def __init__(self, store: Store) -> None:
        reader = CommitReader(store._backend.view.environment)
        super().__init__(store.state, reader, None, lambda _call: None, lambda: None)

    @property
    def reads(self) -> DirectReads:
        """Lets `digest` take this for a store. A field would be a cycle that keeps the read transaction open."""
        return self


class WatchedStore(Store):
    """A store that reports every applied entry to the checks."""

    def __init__(self, process: Process, callbacks: Callbacks) -> None:
        self.process = process
        self.copied_index: int | None = None
        """The last entry of the newest snapshot made for other nodes. The log keeps the later entries for a while."""
        self.awaited_index = 0
        """The last entry that had to wait for a load."""
        self.may_block = False
        """Whether the running method is allowed to wait for the disk."""
        self.unposted: list[Callable[[], None]] = []
        """The result of the query that has just run, which `LoaderThreads` posts after a delay."""
        host, profile = process.host, process.world.profile
        key = OperatorKey(host.node_id.encode(), cipher=Cipher.AES) if profile.is_encrypted else None
        backend = _backend(host.directory / "store", host.identity, key)
        with ExitStack() as on_failure:
            on_failure.callback(backend.close)
            super().__init__(
                backend,
                None,
                callbacks,
                tail_max_bytes=profile.tail_max_bytes,
                pending_max_bytes=profile.pending_max_bytes,
            )
            on_failure.pop_all()

    def _new_reads(self) -> StoreReader:
        with patch.object(self, "_callbacks", replace(self._callbacks, post=self.unposted.append)):
            reads = super()._new_reads()
        reads.lengths_from = partial(self._may_block, reads.lengths_from)
        return reads

    def _may_block(self, read: Callable[[Channel, int], Sequence[int]], channel: Channel, seq: int) -> Sequence[int]:
        """Allow a blocking read, which a full work queue may need to decide on a publish."""
        self.may_block = True
        try:
            return read(channel, seq)
        finally:
            self.may_block = False

    def is_ready_for(self, entry: CommittedEntry, resume: Callable[[], object]) -> bool:
        is_ready = super().is_ready_for(entry, resume)
        if not is_ready:
            self.awaited_index = entry.index
            self.process.note(f"entry {entry.index} waits for a load")
            self.process.world.counts["paused applies"] += 1
        return is_ready

    def apply(self, entries: Iterable[CommittedEntry]) -> list[list[Result]]:
        """Apply entries, and check each before the next is applied."""

        def watched() -> Iterator[CommittedEntry]:
            for entry in entries:
                self.process.group.checks.copies.applied(self.process, entry.index)
                yield entry
                self.process.group.checks.applied(self.process, entry)

        return super().apply(watched())

    def _apply_one(self, entry: CommittedEntry) -> list[Result]:
        results, group = super()._apply_one(entry), self.process.group
        if entry.index > len(group.checks.log):
            group.on_entry(self.process, results)
        return results

    def copy(self, directory: Path) -> tuple[int, int]:
        self.process.world.counts["whole snapshots"] += 1
        self.copied_index, term = super().copy(directory)
        return self.copied_index, term

    def install(self, prepared: object) -> None:
        super().install(prepared)
        self.process.host.stored_index = self.durable_index()
        self.process.host.copied = None
        self.process.world.counts["snapshots"] += 1
        self.process.world.counts["copies"] += isinstance(prepared, PreparedRecords)
        self.process.group.checks.loaded(self.process)
        self.process.moment("installed")

    def keep_compacting(self, interval_s: float) -> None:
        """Start a compaction every `interval_s`, unless one is in progress (O540)."""
        if self.process.is_stopping:
            return
        space = self.maintenance.space()
        if space.has_failed:
            raise ViolationError("O540", f"a compaction failed on {self.process.host.node_id}")
        if not space.is_compacting:
            self.process.world.counts["compactions"] += 1
            self.maintenance.compact(0, COMPACTION_STEP_BYTES)
        self.process.loop.call_later(interval_s, self.keep_compacting, interval_s)


class SecondStore(Store):
    """The store into which a process copies while its own is damaged."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self.process: Process = asyncio.get_running_loop().owner
        self.process.world.counts["second stores"] += 1
        super().__init__(*arguments, **options)


class StoreWriter:
    """Replaces the store's writer thread. A transaction is committed after a random time, or lost in a crash."""

    failure = None
    postponed_s = 0.0

    def __init__(self, _place: str, wake: Callable[[], None], **_options: object) -> None:
        self._wake = wake
        self._store: Store = wake.__self__
        self._process: Process | None = getattr(self._store, "process", None)
        self._copied: Ranges | None = None
        """The messages that a flagged store has after the transaction."""
        self._transaction: Transaction | None = None
        self._committed: list[Transaction] = []

    @property
    def is_idle(self) -> bool:
        return self._transaction is None and not self._committed

    def submit(self, transaction: Transaction, _postponed_s: float) -> None:
        self._transaction, self._copied = transaction, copied_ranges(self._store.state)
        if self._process is not None:
            world = self._process.world
            world.time.later(world.pace.write_s * world.random.uniform(0.2, 3.0), self._written, transaction)

    def hurry(self) -> None:
        """Do nothing, because the random duration of a transaction includes the writer's pause."""

    end_postponement = hurry

    def _written(self, transaction: Transaction) -> None:
        if transaction is self._transaction and not self._process.loop.is_dead:
            if self._process.host.is_store_stuck:
                self._process.world.time.later(self._process.world.pace.write_s, self._written, transaction)
                return
            self.wait()
            if self._copied is not None:
                self._process.group.checks.copies.written(self._process, self._store, self._copied)
                self._process.group.faults.copied(self._process)
            self._process.moment("persisted")

    def take_events(self) -> list[Transaction]:
        """Return the transactions committed since the last call."""
        committed, self._committed = self._committed, []
        return committed

    def wait(self, _timeout_s: float | None = None) -> bool:
        """Commit the transaction now."""
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            transaction.commit()
            self._committed.append(transaction)
            if isinstance(self._store, WatchedStore):
                self._process.host.stored_index, self._process.host.copied = transaction.index, self._copied
            self._wake()
        return True

    stop = wait


class SnapshotThread:
    """Replaces the thread that creates and verifies snapshots. Its work takes a random time, and may fail."""

    def __init__(self, *_arguments: object, **_options: object) -> None:
        self._process: Process = asyncio.get_running_loop().owner

    def submit(self, work: Callable[[], Any]) -> Future[Any]:
        """Run `work` after a random delay, or fail it at random."""
        future: Future[Any] = Future()
        world = self._process.world

        def run() -> None:
            if self._process.is_stopping:
                return
            if world.random.random() < world.pace.snapshot_failure:
                world.pace.failed_at = world.time.now
                future.set_exception(OSError("simulated failure"))
                return
            try:
                future.set_result(work())
            except StoreError as error:
                if not world.profile.rot:
                    raise
                future.set_exception(error)

        self._process.loop.call_later(world.random.uniform(0.005, 0.1), run)
        return future

    def shutdown(self) -> None:
        """Do nothing: work that has not begun is dropped."""


class CopyThread(SnapshotThread):
    """Replaces the thread that reads for a copy on either side. It has many short jobs, and runs them in order."""

    _busy_until = 0.0

    def submit(self, work: Callable[[], Any]) -> Future[Any]:
        future: Future[Any] = Future()
        world = self._process.world
        self._busy_until = max(self._busy_until, world.time.now) + world.random.uniform(0.001, 0.02)
        self._process.loop.call_later(self._busy_until - world.time.now, self._run, work, future)
        return future

    def _run(self, work: Callable[[], Any], future: Future[Any]) -> None:
        world = self._process.world
        if self._process.is_stopping or not future.set_running_or_notify_cancel():
            return
        if world.random.random() < world.pace.snapshot_failure**2:  # a round needs many jobs to succeed
            world.pace.failed_at = world.time.now
            future.set_exception(OSError("simulated failure"))
            return
        try:
            future.set_result(work())
        except StoreError as error:  # a compaction may have closed the file
            if isinstance(error, CorruptionError) and not world.profile.rot:
                raise
            future.set_exception(error)
