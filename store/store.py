"""Applies committed log entries to the state in memory, and writes that state to a backend in the background.

An entry is normally durable in the journal (the Raft log on disk) before it is applied, so applying an entry does not
wait for the disk unless the store `is_full`. One transaction is written at a time, and it records the last applied
entry. Changes made in the meantime go into the next transaction. LMDB transactions are delayed to make them larger,
and costly ones are postponed further (`store.persistence.pacing`), unless something needs a write (see `write_soon`).
After an error in applying or writing, nothing more is written, because stopping is safer than persisting a wrong state.

Without a journal, an entry is durable only once the store has written it. The entries of each loop iteration are then
written as one transaction without a pause, and messages are hidden from subscribers until they are durable. The
proposer must hold back the results of the operations in the same way.

A store is *incomplete* while its node copies messages from the leader (`store.machine.catch_up`). A *recount* measures
a channel again after a removal has met damaged messages (`store.machine.recounts`).

Unless a method says otherwise, it must be called on the owner's thread, which is the first thread that applies entries.
The writer thread reports back to that thread through `Callbacks.post`.
"""

import logging
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from time import monotonic

from store.constants import (
    WAIT_MAX_S,
    WRITE_DUE_BLOCKS,
    WRITE_DUE_BYTES,
)
from store.entries.entry import EncodedEntry, Entry, decode, decode_own
from store.entries.operations import Operation
from store.errors import InvariantError, NotLoadedError, StoreError
from store.files.directory import DataDirectory
from store.files.fence import NO_FENCE, Fence
from store.lmdb.backend import BAD_PAGE_ERRORS
from store.lmdb.maintenance import FileMaintenance, maintenance_of
from store.lmdb.snapshots.snapshot import CLOSER_THREAD_NAME
from store.lmdb.writing.completion import PreparedRecords
from store.machine import cluster, owners, recounts
from store.machine.apply import apply_entry
from store.machine.limits import remove_before
from store.machine.state import Channel, Refusal, Result, State, free_gradually
from store.machine.tail import Block
from store.persistence.backend import Backend, VerifiedSnapshot
from store.persistence.pacing import FREED_MIN_BYTES, WriteBudget
from store.persistence.progress import WriteProgress
from store.persistence.reads import StoreReader
from store.persistence.writer import Writer

logger = logging.getLogger(__name__)

type NoteWatcher = Callable[[list[str], int, int], None]
"""Receives the notes of an entry's accepted operations, the entry's index, and its time in nanoseconds."""


@dataclass(frozen=True, slots=True)
class Callbacks:
    """The callbacks through which the store notifies its owner. Only `post` is called from other threads."""

    post: Callable[[Callable[[], None]], None]
    """Schedules a function to run on the owner's thread. Must be thread-safe."""
    on_durable: Callable[[int], None]
    """Called with a log index when all entries up to that index are durable."""
    on_fatal: Callable[[BaseException], None]
    """Called with the error when a write has failed. The owner must stop the process."""

    def post_fatal(self, error: BaseException) -> None:
        """Call `on_fatal` on the owner's thread. Thread-safe."""
        self.post(lambda: self.on_fatal(error))


class Store:
    """The Raft state machine: the replicated state together with its backend. Create it with `open_store`.

    `install` replaces `state`, `reads` and `maintenance`, so callers must not keep references to them across that call.
    """

    def __init__(
        self,
        backend: Backend,
        directory: DataDirectory | None,
        callbacks: Callbacks,
        *,
        tail_max_bytes: int,
        pending_max_bytes: int,
        is_commit_point: bool = False,
    ) -> None:
        self.is_commit_point = is_commit_point
        """True if there is no journal, so that an entry is durable only once the store has written it."""
        self._damage_watchers: list[Callable[[], None]] = []
        self._note_watchers: list[NoteWatcher] = []
        self._copy_waiters: list[Callable[[], None]] = []
        """The callbacks of `when_copy_advances`."""
        self.replacements = 0
        """How often a snapshot has replaced the backend, and thereby any damage in it."""

        self._tail_max_bytes = tail_max_bytes
        self._pending_max_bytes = pending_max_bytes
        self._due_bytes = min(WRITE_DUE_BYTES, pending_max_bytes // 2)
        """The size of the unwritten messages at which the next transaction is no longer delayed."""
        self._budget = WriteBudget()
        self._is_space_tight = False
        self._waiters: deque[tuple[int, Callable[[], None]]] = deque()
        """The calls of `when_durable`, as pairs of an index and its callback.

        Invariant: they are ordered by index, and none is after the last applied entry.
        """

        self._directory = directory
        self._callbacks = callbacks
        self._is_failure_reported = False
        self._broken: BaseException | None = None
        """The error after which nothing more is applied or written."""
        self._is_closed = False
        self._is_step_posted = False
        """Whether the next step of a recount is scheduled."""
        self._thread_id: int | None = None
        self._reads_in_background = False
        self._decoded: tuple[int, Entry] | None = None
        """The index and content of the entry that `is_ready_for` has decoded."""

        self._start_from(backend, *backend.load(), is_reported=True)

    def _start_from(self, backend: Backend, state: State, index: int, term: int, *, is_reported: bool) -> None:
        """Adopt `backend` and its `state`, which is durable up to entry `index`, and start the writer thread.

        Unless `is_reported`, the owner has yet to be notified that `index` is durable.
        """
        self.state = state
        self._tail = state.tail
        """The cache of recent messages. Invariant: both it and `reads` belong to `state`."""
        self._tail.max_bytes = min(self._tail_max_bytes, backend.tail_start_bytes)

        self._index = index
        """The last applied entry."""
        self._term = term
        self._progress = WriteProgress(index, is_reported=is_reported)
        self._is_collecting = False
        """True if a callback is already scheduled to encode more changes for the next transaction."""

        self._backend = backend
        self.reads = self._new_reads()
        self.maintenance = maintenance_of(backend, self.resume_work)
        """The maintenance of the data file, or None for an SQL database. Invariant: it belongs to `_backend`."""
        self._writer = Writer(
            backend.place,
            self._wake,
            has_pause=not self.is_commit_point,
            delay_s=backend.write_delay_s,
            directory=self._directory,
        )
        self._hidden: deque[Block] = deque()
        """The blocks that are not durable yet, oldest first. Invariant: it is empty unless `is_commit_point`."""

    # ---- observers, on which none of the store's decisions depend

    def watch_damage(self, watcher: Callable[[], None]) -> None:
        """Call `watcher` whenever a read or a removal meets damaged messages. It must not use the store."""
        self._damage_watchers.append(watcher)

    def watch_notes(self, watcher: NoteWatcher) -> None:
        """Call `watcher` for each committed entry with notes. It may use `write_soon`.

        A restart applies an unwritten entry again, which repeats its notes.
        """
        self._note_watchers.append(watcher)

    def _report_damage(self) -> None:
        for watcher in self._damage_watchers:
            watcher()

    def _report_notes(self, notes: list[str], index: int, time_ns: int) -> None:
        for watcher in self._note_watchers:
            watcher(notes, index, time_ns)

    # ---- the Raft state machine interface

    def last_applied(self) -> tuple[int, int]:
        """Return the index and term of the last applied entry, durable or not, or (0, 0) if there is none."""
        return self._index, self._term

    def durable_index(self) -> int:
        """Return the index of the last applied entry that would survive a power failure."""
        return self._progress.durable_index

    def is_full(self) -> bool:
        """Return whether so much data is unwritten that `apply` would block until the backend catches up."""
        return self._progress.writing_bytes + self.state.changes.block_bytes > self._pending_max_bytes

    def configuration(self) -> bytes:
        """Return the data of the last applied Raft configuration entry, or b"" if there has been none."""
        return self.state.configuration

    def is_ready_for(self, entry: EncodedEntry, resume: Callable[[], object]) -> bool:
        """Return whether the next entry can be applied without reading from the disk. If not, call `resume` later."""
        if self.reads.measurer is None or not entry.data:
            return True

        # An entry that this node has proposed may still have its operations. Others are decoded once, also for `apply`.
        operations: Sequence[Operation] | None = entry.encoded_from  # type: ignore[assignment]  # opaque to Raft
        if operations is None:
            if self._decoded is None or self._decoded[0] != entry.index:
                self._decoded = entry.index, decode(entry.data)
            operations = self._decoded[1].operations

        load = self.reads.measurer.prepare(operations, is_urgent=True)
        if load is not None:
            load.when_done(resume)
        return load is None

    def apply(self, entries: Iterable[EncodedEntry]) -> list[list[Result]]:
        """Apply consecutive entries that follow the last applied one. Return a list of results for each entry.

        Raises:
            StoreError: the node must stop. The store will not write anything applied since the last transaction.
        """
        if self._thread_id != threading.get_ident() or self._is_closed or self._broken is not None:
            self._check_usable()

        results: list[list[Result]] = []
        has_backlog = False
        try:
            for entry in entries:
                results.append(self._apply_one(entry))
                has_backlog = self._writer.is_idle and self._collect_part()
            if self.state.recounts:
                self._recount()
        except BaseException as error:
            self._broken = error
            raise

        # With a backlog of changes to encode, `_collect_part` has scheduled a callback that continues the transaction.
        if not has_backlog and self._writer.is_idle:
            self._submit_changes()
        return results

    def _apply_one(self, entry: EncodedEntry) -> list[Result]:  # noqa: C901
        if entry.index != self._index + 1:
            raise InvariantError(f"cannot apply entry {entry.index}: the last applied entry is {self._index}")
        # This is `is_full`, without the cost of a call.
        while self._progress.writing_bytes + self.state.changes.block_bytes > self._pending_max_bytes:
            self._wait()

        results: list[Result] = []
        if entry.is_configuration:
            cluster.configure(self.state, bytes(entry.data))
        elif entry.data:
            encoded_from: list[Operation] | None = entry.encoded_from  # type: ignore[assignment]  # opaque to Raft
            if self._decoded is not None and self._decoded[0] == entry.index:
                decoded = self._decoded[1]
            elif encoded_from is None:
                decoded = decode(entry.data)
            else:
                decoded = decode_own(entry.data, encoded_from)
            self._decoded = None
            apply = self._apply_with_notes if decoded.notes else apply_entry
            results = apply(self.state, decoded, entry.index, self._backend)

        self._index = entry.index
        self._term = entry.term
        if self.is_commit_point:
            self._hide(results)
        self._tail.evict(self._progress.durable_index)

        # Decide whether the unwritten changes now justify an earlier transaction.
        changes = self.state.changes
        if (
            changes.block_bytes >= self._due_bytes
            or changes.block_count >= WRITE_DUE_BLOCKS
            or changes.is_cluster_changed  # snapshots need the members, and older releases must see the feature level
        ):
            self._writer.hurry()
        elif self._writer.postponed_s:
            budget = self._budget
            budget.entries_left -= 1
            budget.bytes_left -= len(entry.data)
            is_shrinking = changes.removed_bytes >= changes.block_bytes + FREED_MIN_BYTES
            if budget.entries_left < 0 or budget.bytes_left < 0 or is_shrinking:
                self._writer.end_postponement()
        return results

    def _apply_with_notes(self, state: State, entry: Entry, index: int, backend: Backend) -> list[Result]:
        """Apply `entry`, and pass the notes of its accepted operations to the watchers once the entry is durable."""
        results = apply_entry(state, entry, index, backend)
        accepted = {position for position, result in enumerate(results) if not isinstance(result, Refusal)}
        if notes := [note.text for note in entry.notes if note.position in accepted]:
            report = partial(self._report_notes, notes, index, entry.time_ns)
            if self.is_commit_point:
                self._waiters.append((index, report))
            else:
                report()
        return results

    def _hide(self, results: Sequence[Result]) -> None:
        """Withhold new messages from delivery until they are durable.

        Otherwise a crash could lose a delivered message, and a different message would reuse its sequence.
        """
        for created in results:
            if isinstance(created, Block) and created.channel_id in self.state.channels_by_id:
                self.state.channels_by_id[created.channel_id].hidden += created.count
                self._hidden.append(created)

    def _reveal_durable(self) -> None:
        """Allow the delivery of the hidden messages that have become durable."""
        while self._hidden and self._hidden[0].index <= self._progress.durable_index:
            created = self._hidden.popleft()
            channel = self.state.channels_by_id.get(created.channel_id)
            if channel is not None:
                channel.hidden -= created.count

    # ---- reading

    def read_in_background(self) -> None:
        """Stop waiting for old messages. From now on, reads can raise NotLoadedError."""
        self._reads_in_background = True
        self.reads.close()
        self.reads = self._new_reads()

    def _new_reads(self) -> StoreReader:
        backend = self._backend
        reader = backend.reader if self._reads_in_background else None
        return StoreReader(self.state, backend, reader, self._callbacks.post, self._report_damage)

    @property
    def unreadable(self) -> Mapping[int, int]:
        """The highest sequence that could not be read, by channel ID.

        It is empty while the store is incomplete, because a copied message cannot be read until it is written.
        """
        return {} if self.state.is_incomplete else self.reads.unreadable

    # ---- removal of damaged messages

    def remove_before(self, channel: Channel, first_seq: int) -> None:
        """Remove the messages below `first_seq`, which another cluster member has already removed.

        This needs no log entry, because a committed entry has caused the removal on that member.
        """
        remove_before(self.state, channel, min(first_seq, channel.last_seq + 1), self._backend)
        self.resume_work()

    def _recount(self) -> None:
        """Advance the recounts in turn. Stop at the first that has more to measure, and schedule its next step."""
        self._report_damage()
        for channel_id in list(self.state.recounts):
            channel = self.state.channels_by_id[channel_id]
            measurer = self.reads.measurer or self._backend
            try:
                has_more = recounts.step(self.state, channel, self._backend, measurer)
                if not has_more:
                    continue
                schedule = self._callbacks.post
            except NotLoadedError as missing:
                schedule = missing.load.when_done
            if not self._is_step_posted:
                self._is_step_posted = True
                schedule(self._continue_recount)
            break

        if not self.state.recounts:
            self.write_soon()  # snapshots have been waiting for the exact size
        for channel_id, recount in self.state.recounts.items():
            if recount.gaps:
                self.reads.note_unreadable(channel_id, recount.gaps[0].start)

    def _continue_recount(self) -> None:
        self._is_step_posted = False
        self._process_events()

    # ---- the backend's location and capacity

    def require_maintenance(self) -> FileMaintenance:
        """Return `maintenance`, for a caller that runs only with a FILE or MEMORY store."""
        assert self.maintenance is not None
        return self.maintenance

    @property
    def directory(self) -> DataDirectory | None:
        return self._directory

    @property
    def place(self) -> str:
        return self._backend.place

    @property
    def message_max_bytes(self) -> int:
        """The size of the largest encoded message that can be stored. Larger messages must not be proposed."""
        return self._backend.message_max_bytes

    def owners_refusal(self, name: str) -> str:
        """Return why the store has no room to record which cluster group owns the channel `name`, or "" if it has."""
        return owners.size_refusal(self.state, name, self._backend.cluster_record_max_bytes)

    @property
    def write_error(self) -> str:
        """The error that is currently blocking writes while the backend retries. Empty if writes succeed."""
        return self._backend.write_error

    def sizes(self) -> tuple[int, int]:
        """Return the bytes that the backend uses and the size to which it can currently grow. 0 means unknown."""
        return self._backend.sizes()

    def free_bytes(self) -> int:
        """Return how many more bytes can be stored, allowing for the messages that are still waiting to be written."""
        return self._backend.free_bytes() - self.pending_bytes

    @property
    def pending_bytes(self) -> int:
        return self._progress.writing_bytes + self.state.changes.block_bytes

    @property
    def fence(self) -> Fence:
        return NO_FENCE if self._directory is None else self._directory.fence

    # ---- snapshots

    def copy(self, directory: Path) -> tuple[int, int]:
        """Write a snapshot of the durable state into `directory`. Return its index and term. Blocks; thread-safe."""
        if self.state.is_incomplete:
            raise StoreError("its own store is incomplete")
        return self._backend.copy(directory)

    @property
    def needs_replacement(self) -> bool:
        """Whether a damaged page has stopped the writes of this incomplete store. The node can still vote."""
        failure = self._writer.failure
        return self.state.is_incomplete and failure is not None and isinstance(failure.reason, BAD_PAGE_ERRORS)

    def copy_bytes(self) -> int:
        """Estimate the size of a snapshot in bytes."""
        return self._backend.copy_bytes(self.state)

    def copy_key(self) -> bytes:
        """Return the data keys that another node needs to read this store's snapshots, if any. Thread-safe."""
        return self._backend.copy_key()

    def prepare(self, directory: Path, key: bytes = b"", *, may_mend: bool = False) -> VerifiedSnapshot:
        """Verify and load another node's snapshot in `directory`, and durably give it this node's identity.

        `key` decrypts the snapshot, and comes from that node's `copy_key`. The returned object shares nothing with this
        store. It takes ownership of `directory`, which is removed on failure and by `install` or `discard`. For a FILE
        store, `directory` must be on the same file system as the data directory. Blocks, and may be called from any
        thread. With `may_mend`, a file store accepts a snapshot with damaged messages, and keeps its own copies.

        Raises CorruptionError, FormatVersionError, IdentityError or StoreError if the snapshot cannot be used.
        """
        return self._backend.prepare(directory, key, may_mend=may_mend and self._progress.durable_index == self._index)

    def install(self, prepared: object) -> None:
        """Durably replace the state with a snapshot.

        `prepared` is the result of `prepare`, or the leader's `PreparedRecords`, which complete an incomplete store.
        The latter may be installed only once `is_written` is true.

        Waits for a transaction in progress, and discards unwritten changes. Afterwards `on_durable` is called with the
        snapshot's index, and no longer for the old state.

        Raises:
            InvariantError: the snapshot is older than the current state. The store is unchanged.
            WriteError: the node must stop. The backend holds either the old state or the snapshot.
        """
        if not self.needs_replacement:
            self._check_usable()
        assert isinstance(prepared, VerifiedSnapshot)
        if prepared.index < self._index:
            raise InvariantError(
                f"cannot install a snapshot at entry {prepared.index}: the state is already at entry {self._index}"
            )

        self._writer.stop()
        try:
            if isinstance(prepared, PreparedRecords):  # it builds on the written data
                self._take_events()
                self._check_usable()
                assert self.is_written
                prepared.match(self.state)
            backend = self._backend.install(prepared)
            self._broken = None  # a store that needed a replacement is usable again
        except BaseException as error:
            self._broken = error
            raise

        threading.Thread(target=free_gradually, args=[self.state], name=CLOSER_THREAD_NAME).start()
        if backend is not self._backend:
            self.replacements += 1
        self.reads.close()
        self._start_from(backend, prepared.state, prepared.index, prepared.term, is_reported=False)
        self._wake()
        logger.debug("installed a snapshot from another node index=%d term=%d", prepared.index, prepared.term)

    # ---- background writes

    def write_soon(self) -> None:
        """Request that the applied entries be written without a delay or postponement. Does not block.

        The store also skips the delay on its own when many messages are unwritten or a cluster-wide field changes,
        and while it compacts or archives.
        """
        self._writer.hurry()

    def resume_work(self) -> None:
        """Start a transaction if archiving or compaction needs one. They would otherwise wait for the next entry."""
        self.write_soon()
        self._wake()

    def end_postponement(self) -> None:
        """Request that the next transaction wait only for the usual delay. Frequent calls cost little."""
        self._writer.end_postponement()

    def set_space_tight(self, *, is_tight: bool) -> None:
        """While disk space is tight, save space instead of disk operations. Small transactions free pages sooner."""
        self._is_space_tight = is_tight
        if is_tight:
            self._writer.end_postponement()

    def when_durable(self, callback: Callable[[], None]) -> None:
        """Write the applied entries soon, and then call `callback`, unless the store fails or is closed first."""
        if self._progress.durable_index >= self._index:
            callback()
        else:
            self._waiters.append((self._index, callback))
            self.write_soon()

    def when_copy_advances(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, at the latest after this incomplete store's next transaction or its failure."""
        self._copy_waiters.append(callback)

    @property
    def is_written(self) -> bool:
        """Whether all applied entries and all copied messages are durable."""
        has_unwritten_copy = self.state.changes.is_copy_changed or self._progress.is_writing_copy
        return self._progress.durable_index >= self._index and not has_unwritten_copy

    def flush(self) -> None:
        """Block until all applied entries are durable. Raises WriteError."""
        self._check_usable()
        while not self.is_written:
            self._wait()

    def close(self) -> None:
        """Flush the store unless it has failed, then stop the writer thread, close the backend and release the lock."""
        if self._is_closed:
            return
        self._backend.begin_shutdown()
        try:
            if self._broken is None:
                self.flush()
        finally:
            self._is_closed = True
            self._writer.stop()
            self.reads.close()
            self._backend.close()
            if self._directory is not None:
                self._directory.unlock()

    def _wait(self) -> None:
        """Submit outstanding changes if the writer is idle, then block until the writer reports an event."""
        self._submit_changes()
        if not self._writer.is_idle:
            if not self._writer.wait(WAIT_MAX_S) and self.write_error:
                self._broken = StoreError(self.write_error)
            self._take_events()
        if self._broken is not None:
            raise self._broken

    def _submit_changes(self) -> None:
        """Pass all state changes to the writer thread as one transaction, unless it is busy.

        Large sets of changes are first encoded over several event loop iterations.
        """
        if self._collect_part() or not self._writer.is_idle:
            return

        changes = self.state.changes
        has_new_entries = self._index > self._progress.submitted_index
        # Repairs, recounts and copying from the leader change the state without a log entry.
        has_changes = has_new_entries or changes.trimmed or changes.recounts or changes.is_copy_changed
        if not has_changes and not self._backend.has_background_work:
            return

        changes_copy = changes.is_copy_changed
        if self.maintenance is not None:
            self.maintenance.set_joining(has_room=not self._is_space_tight)
        transaction = self._backend.collect(self.state, self._index, self._term)
        self._progress.submitted(transaction, changes_copy=changes_copy)
        postponed_s = self._budget.spend(transaction.operations, monotonic())
        self._writer.submit(transaction, 0.0 if self._is_space_tight else postponed_s)

    def _collect_part(self) -> bool:
        """If many state changes are unwritten, encode some of them for the next transaction and return True.

        The rest is encoded in later callbacks, which keeps the event loop responsive. Nothing is encoded before the
        writer is idle, because the records of busy channels would change again.
        """
        has_backlog = self._writer.is_idle and self._backend.collect_part(self.state)
        if has_backlog and not self._is_collecting:
            self._is_collecting = True
            self._wake()
        return has_backlog

    def _wake(self) -> None:
        """Make the owner's thread handle the writer's results and start the next transaction. Thread-safe."""
        # RuntimeError means that the owner's loop is closed. Only `flush` and `close` can follow, and they wait
        # for the writer directly.
        with suppress(RuntimeError):
            self._callbacks.post(self._process_events)

    def _process_events(self) -> None:
        """Handle the writer's events on the owner's thread, and start the next transaction.

        `on_durable` and `on_fatal` are called only from here, so they never run inside another method of the store.
        """
        self._is_collecting = False
        if self._is_closed:
            return
        self._take_events()

        if self._progress.reported_index < self._progress.durable_index:
            self._progress.reported()
            self._callbacks.on_durable(self._progress.durable_index)
        while self._waiters and self._waiters[0][0] <= self._progress.durable_index:
            _, callback = self._waiters.popleft()
            callback()
        if self.state.is_incomplete:
            waiters = self._copy_waiters
            self._copy_waiters = []
            for waiter in waiters:
                waiter()

        # A failure is not fatal if a snapshot can still replace the damaged store.
        if self._writer.failure is not None and not (self._is_failure_reported or self.needs_replacement):
            self._is_failure_reported = True
            self._callbacks.on_fatal(self._writer.failure)

        if self._broken is None:
            if self.state.recounts and not self.state.is_incomplete:
                self._recount()
            self._submit_changes()

    def _take_events(self) -> None:
        """Record the writer's commits and any failure, without notifying the owner."""
        for transaction in self._writer.take_events():
            self._progress.committed(transaction)
            if self.reads.has_missed:
                # The cache of recent messages gets its full size only once a reader has needed an older message.
                self._tail.max_bytes = self._tail_max_bytes
            self._tail.evict(transaction.index)
            self._reveal_durable()
            if self._backend.has_background_work:
                self._writer.hurry()

        if self._writer.failure is not None and self._broken is None:
            self._broken = self._writer.failure
            logger.critical("the store cannot be written: %s", self._broken)

    def _check_usable(self) -> None:
        """Raise StoreError if the store is closed or broken. The first call makes its thread the owner's thread."""
        if self._thread_id is None:
            self._thread_id = threading.get_ident()
        assert self._thread_id == threading.get_ident(), "a second thread uses the store"
        if self._is_closed or self._broken is not None:
            condition = "closed" if self._is_closed else f"broken: {self._broken!r}"
            raise StoreError(f"the store is {condition}") from self._broken
