"""The store's LMDB backend. `store.persistence.backend.Backend` documents the methods."""

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import lmdb

from store.encryption.keyring import received_keyring
from store.entries import block
from store.errors import CorruptionError, DamagedBlockError, StoreError
from store.files.system import MOVES_OPEN_FILES, allocated_bytes
from store.lmdb import layout, placement, records, stored
from store.lmdb.batch import Batch, Collector
from store.lmdb.compaction import Compaction, close_gradually
from store.lmdb.environment import Environment, translate_errors
from store.lmdb.load import load
from store.lmdb.scrub import ScrubPosition, Step, scrub_step
from store.lmdb.snapshot import CLOSER_THREAD_NAME, PreparedCopy, SharedEnvironment, copy_environment, prepare_copy
from store.lmdb.transaction import Patch, write, write_patch
from store.machine.state import State
from store.persistence.backend import Prepared, Transaction

if TYPE_CHECKING:
    from store.lmdb.archiver import Archiver

logger = logging.getLogger(__name__)

PROBE_MESSAGES: Final = 1000
"""The number of messages that count as unreadable if a damaged page hides where the next block begins."""


class LmdbReader:
    """Reads stored blocks and their message sizes from LMDB. The `BlockReader` protocol documents the methods.

    All calls share one read transaction, the *view*, which the writer thread replaces after each commit. Beginning one
    would block the event loop while the volume is frozen.
    """

    def __init__(self, environment: Environment) -> None:
        self._renewing = threading.Lock()
        self._switch_to(environment, environment.view())

    def _switch_to(self, environment: Environment, view: "lmdb.Transaction[memoryview]") -> None:
        self._environment = environment
        self._view = view
        self._messages = environment.databases[layout.MESSAGES]

    def _renew_view(self) -> None:
        with self._renewing:  # so that an older view cannot replace a newer one
            self._view = self._environment.view()  # the old one ends with its last reference

    @contextmanager
    def _cursor(self) -> "Iterator[lmdb.Cursor[memoryview]]":
        try:
            with self._view.cursor(self._messages) as cursor:
                yield cursor
        except lmdb.Error:
            self._renew_view()  # after a damaged page, LMDB refuses every further read in that transaction
            raise

    def block_at(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        with self._reading(channel_id, seq) as cursor:
            first_seq, data = self._block(cursor, channel_id, seq, self._name(channel_id), needs_payloads=True)
            return first_seq, bytes(data)

    @contextmanager
    def _reading(self, channel_id: int, seq: int) -> "Iterator[lmdb.Cursor[memoryview]]":
        """Yield a cursor on the block that should contain `seq`, and report any damage as a DamagedBlockError."""
        try:
            with translate_errors(self._environment.data_path), self._cursor() as cursor:
                if not placement.find(cursor, channel_id, seq)[0]:
                    raise CorruptionError("block", "a block", "none")  # noqa: TRY301
                yield cursor
        except CorruptionError as error:
            next_seq = seq + PROBE_MESSAGES
            with suppress(CorruptionError):
                next_seq = self.next_block(channel_id, seq)
            raise DamagedBlockError(f"channel {channel_id}, sequence {seq}", error, next_seq) from error

    def _name(self, channel_id: int) -> str:
        """Return the channel's stored name, unverified: a damaged one merely fails to confirm a block."""
        record = self._view.get(layout.ID_KEY.pack(channel_id), db=self._environment.databases[layout.CHANNELS]) or b""
        return str(record[records.CHECKSUM.size + records.CHANNEL.size :], errors="replace")

    def _block(
        self, cursor: "lmdb.Cursor[memoryview]", channel_id: int, seq: int, name: str, *, needs_payloads: bool
    ) -> tuple[int, bytes | memoryview]:
        """Return the block at `cursor` with its first sequence, or raise CorruptionError unless it contains `seq`.

        Without `needs_payloads`, the lengths in a plain block are validated by their sum instead of the checksum, so
        that limits can still remove a damaged message.
        """
        key, value = cursor.item()
        found_channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
        if found_channel_id != channel_id:
            raise CorruptionError("block", "a block", "none")
        data: bytes | memoryview = value
        if not needs_payloads and block.has_valid_lengths(value):
            if not _has_damaged_sequence(value, first_seq):
                stored.check_sequence(key, value)
        else:
            data = stored.from_stored(bytes(key), bytes(value), self._environment.keyring)
        last_seq = first_seq + block.count(data) - 1
        if not first_seq <= seq <= last_seq:
            raise CorruptionError("block", "a block", f"a block with sequences {first_seq} to {last_seq}")
        placement.check_place(cursor, data, name)
        return first_seq, data

    def next_block(self, channel_id: int, seq: int) -> int:
        with translate_errors(self._environment.data_path), self._cursor() as cursor:
            key = bytes(cursor.key()) if cursor.set_range(layout.MESSAGE_KEY.pack(channel_id, seq + 1)) else b""
        found_channel_id, first_seq = layout.MESSAGE_KEY.unpack(key) if key else (0, 0)
        return first_seq if found_channel_id == channel_id else 0

    def sizes_from(self, channel_id: int, seq: int) -> Iterator[tuple[int, int]]:
        with suppress(CorruptionError), self._reading(channel_id, seq) as cursor:  # `lengths_at` reports the damage
            name = self._name(channel_id)
            while cursor.key() == layout.MESSAGE_KEY.pack(channel_id, seq):
                value = cursor.value()
                is_plain = value[:4] != stored.SEALED
                if is_plain:
                    self._block(cursor, channel_id, seq, name, needs_payloads=False)
                else:
                    stored.verify(b"", bytes(value), None)
                number, size = stored.sizes(value)
                seq += number
                cursor.next()
                if is_plain or cursor.key() == layout.MESSAGE_KEY.pack(channel_id, seq):  # decrypting would be slow
                    yield number, size

    def lengths_at(self, channel_id: int, seq: int) -> tuple[int, Sequence[int]]:
        with self._reading(channel_id, seq) as cursor:
            first_seq, data = self._block(cursor, channel_id, seq, self._name(channel_id), needs_payloads=False)
            return first_seq, block.lengths(data).tolist()


def _has_damaged_sequence(data: memoryview, first_seq: int) -> bool:
    """Return whether a plain block disagrees with its key because the block is damaged, rather than the key."""
    try:
        if block.first_seq(data) != first_seq:
            block.verify(bytes(data))
    except CorruptionError:
        return True
    return False


@dataclass(frozen=True, slots=True)
class Space:
    """Current and peak usage of the data file, used to decide when to compact it."""

    file_bytes: int
    live_bytes: int
    peak_bytes: int
    """The most bytes of live data that this file has held. After a restart, the size of the file counts as the peak."""
    is_compacting: bool
    has_failed: bool = False


class LmdbBackend(LmdbReader):
    """Persists the state in the LMDB `environment`, which it owns.

    `store_directory` contains the data file. It is None for the MEMORY store, whose file is unlinked. If `archiver` is
    given, messages that limits remove are archived.
    """

    message_max_bytes = cluster_record_max_bytes = (1 << 32) - 1  # LMDB's limit on the size of a value
    write_error = ""  # writes are never retried, because a failed disk write stops the process

    def __init__(
        self, environment: Environment, store_directory: Path | None, archiver: "Archiver | None" = None
    ) -> None:
        super().__init__(environment)
        self._store_directory = store_directory
        self._archiver = archiver
        self._shared = SharedEnvironment(environment)
        self._collector = Collector()
        self._switching = threading.Lock()
        """Keeps a snapshot thread from picking up the LMDB environment while compaction is replacing it."""
        self._compaction: Compaction | None = None
        self._has_failed = self._is_withheld = False
        self._peak_bytes = environment.usage(self._view).file_bytes
        self._compacted_view: lmdb.Transaction[memoryview] | None = None
        self._patches: list[Patch] = []
        self._has_bad_page = False
        self._at_path: SharedEnvironment | None = self._shared
        """The environment whose file has the data file's name. It is None while that file is being replaced."""

    @property
    def place(self) -> str:
        return self._environment.data_path

    def load(self) -> tuple[State, int, int]:
        return load(self._environment)

    @property
    def has_background_work(self) -> bool:
        """Whether a repair, compaction or archiving needs a transaction. They advance only when one is written."""
        return bool(self._patches or self._compaction) or (self._archiver is not None and self._archiver.is_behind)

    def collect_part(self, state: State) -> bool:
        return self._collector.collect_part(state)

    def collect(self, state: State, index: int, term: int) -> Transaction:
        archiver = self._archiver
        batch = self._collector.collect(state, index, term, None if archiver is None else archiver.wanted(state))

        replace_file = self._end_compaction()
        environment = self._environment
        compaction = self._compaction
        self._peak_bytes = max(self._peak_bytes, environment.usage(self._view).live_bytes)
        patches = self._patches
        self._patches = []

        def commit() -> None:
            if replace_file is not None:
                replace_file()
            message_keys = self._write(environment, batch)
            patched = [write_patch(environment, patch) for patch in patches]
            self._renew_view()
            for patch, keys in zip(patches, patched, strict=True):
                message_keys += keys
                patch.done(bool(keys))
            if archiver is not None:
                archiver.committed()
            if compaction is not None:
                compaction.has_bad_page = self._has_bad_page
                compaction.step(batch, message_keys)
                if compaction.result is not None:
                    self._compacted_view = compaction.result.view()

        return Transaction(index, batch.block_bytes, commit)

    def _write(self, environment: Environment, batch: Batch) -> list[bytes]:
        """Commit `batch` on the writer thread. After LMDB has refused a page, avoid damaged blocks from then on."""
        if not self._has_bad_page:
            try:
                return write(environment, batch, self._archiver)
            except (lmdb.CorruptedError, lmdb.PageNotFoundError) as error:
                logger.warning("the store has a damaged page, and is written around it: %s", error)
            self._has_bad_page = True
            if self._archiver is not None:
                self._archiver.begin()  # it finds the files that it has written, as after a crash
        return write(environment, batch, self._archiver, has_bad_page=True)

    def scrub(self, position: ScrubPosition) -> Step | None:
        """Run `scrub_step` on any thread. Return None if the data file is being replaced."""
        shared = self._at_path
        if shared is None:
            return None
        try:
            with shared.in_use() as environment:
                step = scrub_step(environment, position)
        except StoreError:
            if shared is self._at_path:
                raise
            return None
        if shared is not self._at_path:
            return None
        if step.damage is not None and step.damage.is_bad_page:
            self._has_bad_page = True
        return step

    def patch(self, patch: Patch) -> None:
        self._patches.append(patch)

    def compact(self, reserve_bytes: int, step_bytes: int) -> None:
        """Start rewriting the data file without its free pages, unless that is already under way.

        About `step_bytes` are copied after each transaction. `reserve_bytes` is the disk space to leave free.
        """
        if self._compaction is None and MOVES_OPEN_FILES:
            usage = self._environment.usage(self._view)
            logger.info("compacting the store: file_bytes=%d live_bytes=%d", usage.file_bytes, usage.live_bytes)
            self._compaction = Compaction(
                self._environment, self._store_directory, reserve_bytes, step_bytes, is_withheld=self._is_withheld
            )

    def _end_compaction(self) -> Callable[[], None] | None:
        """Switch to the compacted copy if it is complete, and return a callback that renames it into place.

        The writer thread must run the callback before it writes to the copy. The writer is idle during this call, so
        both files have the same content and readers do not notice the switch.
        """
        compaction = self._compaction
        if compaction is None or not (compaction.result or compaction.has_failed):
            return None
        self._compaction = None
        self._has_failed = compaction.has_failed
        self._is_withheld = compaction.is_withheld
        if compaction.result is None:
            return None
        self._at_path = None
        with self._switching:
            replaced = self._shared
            self._shared = SharedEnvironment(compaction.result)
        assert self._compacted_view is not None
        old_views = [self._view]
        view = self._compacted_view
        self._compacted_view = None
        self._switch_to(compaction.result, view)
        self._peak_bytes = compaction.peak_bytes
        self._has_bad_page = False
        file_bytes = compaction.result.usage(view).file_bytes

        def replace_file() -> None:
            descriptor = None
            try:
                descriptor = compaction.install()
                self._at_path = self._shared
            finally:
                old_views.clear()
                threading.Thread(
                    target=_free, args=(replaced, descriptor), name=CLOSER_THREAD_NAME, daemon=True
                ).start()
            logger.info("store compacted: file_bytes=%d", file_bytes)

        return replace_file

    def _cancel_compaction(self) -> None:
        """Delete the partly written file of an unfinished compaction. The writer thread must have stopped."""
        if self._compaction is not None:
            self._compaction.discard()
            self._compaction = None

    def space(self) -> Space:
        usage = self._environment.usage(self._view)
        return Space(
            file_bytes=usage.file_bytes,
            live_bytes=usage.live_bytes,
            peak_bytes=max(self._peak_bytes, usage.live_bytes),
            is_compacting=self._compaction is not None,
            has_failed=self._has_failed,
        )

    def sizes(self) -> tuple[int, int]:
        """Return the size of the data file and the size of its memory map, which limits its growth, in bytes."""
        with self._shared.in_use() as environment:
            info = environment.handle.info()
            return (info["last_pgno"] + 1) * environment.handle.stat()["psize"], info["map_size"]

    def free_bytes(self) -> int:
        """Return the bytes available for new data: the possible growth of the file plus its free pages."""
        with self._shared.in_use() as environment:
            usage = environment.usage(self._view)
            growth = environment.handle.info()["map_size"] - usage.file_bytes
        if self._store_directory is None:  # no other component monitors the MEMORY store's disk space
            growth = min(growth, self._environment.disk_free_bytes())
        return growth + usage.file_bytes - usage.live_bytes

    def reusable_bytes(self) -> int:
        """Return the bytes in the file's free pages, except pages that compaction has returned to the file system."""
        with self._shared.in_use() as environment:
            usage = environment.usage(self._view)
        occupied = usage.file_bytes
        if self._store_directory is not None:
            with suppress(FileNotFoundError):  # the file may have been unlinked while it is open
                occupied = min(occupied, allocated_bytes(Path(self.place)))
        return max(0, occupied - usage.live_bytes)

    def copy(self, directory: Path) -> tuple[int, int]:
        with ExitStack() as stack:
            with self._switching:
                environment = stack.enter_context(self._shared.in_use())
            return copy_environment(environment, directory)

    def copy_key(self) -> bytes:
        keyring = self._environment.keyring
        return b"" if keyring is None else keyring.exported()

    def prepare(self, directory: Path, key: bytes, *, may_mend: bool = False) -> PreparedCopy:
        """Verify and load the snapshot in `directory`, whose data keys are in `key`. Thread-safe. Raises StoreError."""
        own = self._environment.keyring
        return prepare_copy(
            directory,
            self._environment.identity,
            is_synced=self._environment.is_synced,
            keyring_of=lambda _: received_keyring(key) if own is None else own.joined(key),
            own=self._block_on_any_thread if may_mend else None,
        )

    def _block_on_any_thread(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        with self._shared.in_use() as environment:
            return LmdbReader(environment).block_at(channel_id, seq)

    def install(self, prepared: Prepared) -> "LmdbBackend":
        assert isinstance(prepared, PreparedCopy)
        self._at_path = None
        for patch in self._patches:
            patch.done(False)
        self._cancel_compaction()
        if not MOVES_OPEN_FILES:
            self._shared.close(must_wait=True)
        environment = prepared.install(self._store_directory)
        self._shared.close(must_wait=False)  # a copy in progress closes the old file when it finishes
        if self._archiver is not None:
            self._archiver.begin()
        return LmdbBackend(environment, self._store_directory, self._archiver)

    def begin_shutdown(self) -> None:
        """Do nothing: this backend has no retries or waits to cut short at shutdown."""

    def close(self) -> None:
        self._cancel_compaction()
        self._shared.close(must_wait=True)


def _free(replaced: SharedEnvironment, descriptor: int | None) -> None:
    """Close the data file that compaction has replaced, once no snapshot is being copied from it.

    `descriptor`, if given, is open on that file, and is used to free its disk space gradually afterwards.
    """
    replaced.close(must_wait=True)
    if descriptor is not None:
        close_gradually(descriptor)
