"""Manages the journal's files: opening and recovery, writing frames, rolling over to a new segment, and recycling.

The journal directory contains:

    identity.json             the cluster and node that own the journal (see `identity`)
    lock                      locked by the process that uses the directory
    0000000000000001.segment  frames; segments are numbered consecutively, and the highest is the active one
    1.spare                   a future segment: either preallocated with zeros, or a fully trimmed old segment
    01-27-67108864.extent     an empty file whose name records how far the journal reaches (see `extent`)
    unsynced                  an empty marker that exists while frames are written without fsync

Rules:

- A frame is written to a descriptor opened for synchronous I/O, so the write returns when the frame is on stable
  storage (see `appender`). If the operator disables fsync (O418), it returns when the frame is in the page cache.
- Overwriting existing bytes is faster than extending a file (measured: 0.10 ms against 0.16 ms). The idle writer
  therefore preallocates zeros in small steps, and files are reused. The part of a segment that is not preallocated is a
  hole, so neither the first start nor a rollover waits for preallocation.
- Before a frame of a segment is acknowledged, the file has its full size, and the extent records that. No crash can
  shorten or remove that file. Without fsync, the file grows instead, and the extent follows each explicit fsync.
- Full-size spare files are kept only while the volume has plenty of free space (see `sizing`), and until `shrink` is
  called. One small spare remains as ballast. A start on a full disk deletes it, which frees enough space for an
  election, subscriptions and deletes.
- A segment is removed only after a durable trim or reset has made all of it obsolete. Segments are removed oldest
  first, and the directory is fsynced after each removal, so that the numbers never have a gap.
- Files are written, created, renamed and removed only through the data directory's fence (see `store.files.fence`).
- After a write has failed, nothing more is written.
- Another program may delete spares and old segments. If it deletes the active segment, no file is created or removed
  any more, and frames go to the open file until the node notices the loss (see `held_files`).
"""

import errno
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raft.constants import BALLAST_BYTES, PREPARE_STEP_BYTES, SEGMENT_MIN_BYTES, SPARE_SEGMENTS_MAX
from raft.errors import SyncFailedError
from stan_common.file_checks import exists, glob, is_dir
from store.files.fence import NO_FENCE, Fence
from store.files.system import next_data, open_file, read_at, start_writeback, sync_data, sync_directory, write_at
from store.files.volume import read_volume

from .appender import PAGE_BYTES, Appender, write_all
from .extent import Extent, recorded_extents
from .frame import encode_frame, frame_size, read_frame, reencode_frame
from .held_files import DeletedSegments, HeldFiles
from .identity import (
    SPARE_SUFFIX,
    JournalIdentity,
    check_identity,
    lock_directory,
    read_identity,
    segment_file,
    write_identity,
)
from .log import Log, WriteGroup
from .overlay import record_extent
from .reader import UNSYNCED_FILE, read_journal, segment_numbers
from .record import encode_state
from .recovery import JournalRecovery, LiveSegment
from .sealing import EntryCipher, encrypt_parts
from .sizing import may_keep_spares, may_preallocate, segment_bytes_for

logger = logging.getLogger(__name__)

_ZEROS: Final = bytes(PREPARE_STEP_BYTES)
_DISK_FULL: Final = (errno.ENOSPC, errno.EDQUOT)


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenJournal:
    """The result of opening a journal: the recovered log, and the open files to be passed to the writer."""

    log: Log
    files: JournalFiles
    identity: JournalIdentity
    is_new: bool
    torn_bytes: int
    """Size in bytes of the partially written last frame that recovery discarded, or 0."""


def open_journal(  # noqa: PLR0913  # keyword-only settings
    directory: Path,
    *,
    cluster_id: str,
    node_id: str,
    new_incarnation: str,
    segment_bytes: int | None = None,
    is_synced: bool = True,
    cipher: EntryCipher | None = None,
    fence: Fence = NO_FENCE,
    loaded_max_bytes: int | None = None,
) -> OpenJournal:
    """Open and recover the journal in `directory`, or create one with `new_incarnation` if there is none.

    If `is_synced` is false, writes survive a crash of the process but not a power failure (O418). `cipher` encrypts and
    decrypts entries. By default, `segment_bytes` is derived from the size of the volume. `read_journal` describes
    `loaded_max_bytes`.

    The call blocks while it reads all segments. Raises JournalInUseError, IdentityError, VersionError, CorruptionError
    or OSError.
    """
    if segment_bytes is not None and segment_bytes < SEGMENT_MIN_BYTES:
        raise ValueError(f"segment_bytes={segment_bytes}: allowed: at least {SEGMENT_MIN_BYTES}")
    new_identity = JournalIdentity(cluster_id=cluster_id, node_id=node_id, incarnation=new_incarnation)

    _create_directory(directory)
    segment_bytes = segment_bytes or segment_bytes_for(read_volume(directory))
    lock = lock_directory(directory)
    try:
        identity = read_identity(directory)
        is_new = identity is None
        if identity is None:
            _create(directory, new_identity, fence)
            identity = new_identity
        check_identity(directory, identity, cluster_id=cluster_id, node_id=node_id)

        recovery = read_journal(directory, cipher, loaded_max_bytes=loaded_max_bytes)
        _remove_leftovers(directory, recovery.leftovers, fence)
        if not recovery.was_synced:
            _finalize_unsynced(directory, recovery, fence)
        if is_synced != recovery.was_synced:
            _record_sync_mode(directory, fence, is_synced=is_synced)
        files = JournalFiles(
            directory, recovery, lock=lock, segment_bytes=segment_bytes, is_synced=is_synced, fence=fence
        )
    except BaseException:
        os.close(lock)
        raise

    _log_recovery(recovery)
    return OpenJournal(
        log=recovery.log.to_log(), files=files, identity=identity, is_new=is_new, torn_bytes=recovery.torn_bytes
    )


def _log_recovery(recovery: JournalRecovery) -> None:
    """Warn about everything that recovery has discarded or corrected."""
    last = recovery.log.next_index - 1
    if recovery.torn_bytes:
        logger.warning(
            "discarded an incomplete write at the end of the journal bytes=%d last_index=%d", recovery.torn_bytes, last
        )
    for file, offset in recovery.corrected:
        logger.warning(
            "corrected a flipped bit in the journal: the disk may be failing file=%s offset=%d", file, offset
        )
    if recovery.has_discarded_frames:
        logger.warning(
            "truncated the journal: its end had not reached the disk when the machine stopped last_index=%d",
            last,
        )


class JournalFiles:
    """The open files of a journal, and the lock on its directory.

    All methods block. Only one thread may use the object at a time.
    """

    def __init__(
        self,
        directory: Path,
        recovery: JournalRecovery,
        *,
        lock: int,
        segment_bytes: int,
        is_synced: bool = True,
        fence: Fence = NO_FENCE,
    ) -> None:
        self._fence = fence
        self._is_synced = is_synced
        self._unsynced_segments: list[Path] = []
        """The finished segments that still need an fsync. Used only when per-write fsync is disabled."""
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._seed = recovery.seed
        is_encrypting = recovery.cipher is not None and recovery.cipher.is_sealing
        self._cipher = recovery.cipher if is_encrypting else None

        # The next frame continues the sequence number and header checksum of the last one.
        self._sequence = recovery.sequence
        self._checksum = recovery.checksum
        self._first_index = recovery.log.first_index
        """The oldest entry that is still needed, according to the frames that have been written."""
        self._segments = recovery.segments or [LiveSegment(1, segment_file(directory, 1))]
        """The segments in use, oldest first. The last one is the active segment."""

        self._retire_unused()
        self._spares: list[Path] = []
        for spare in sorted(glob(directory, f"*{SPARE_SUFFIX}")):
            if self._is_worth_keeping(spare):
                self._spares.append(spare)
            else:
                fence.remove(spare)

        self._has_extent = False
        """Whether the last attempt to record the extent succeeded, so that its file should exist."""
        self._is_usable = True
        """False after an I/O error, when nothing more may be written."""
        self._should_prepare = True
        self._keeps_full_spares = True
        """Whether full-size spares are preallocated and kept, rather than only the ballast.

        Freeing disk space turns this off until the next segment starts, so that new spares do not take the space again.
        """

        self._appender = Appender(may_be_direct=is_synced and fence.allows_direct_io, fills_pages=not is_synced)
        self._descriptor = open_file(self._active.file, os.O_RDWR, is_synced=is_synced)
        self._held = HeldFiles(directory, lock, fence)
        try:
            self._held.start(self._segments)
            fence.hold(self._descriptor)
            self._rewrite_last_frame()
            if not is_synced:
                sync_data(self._descriptor)
            with suppress(OSError):  # not every file system reports holes
                self._active.allocated = next_data(self._descriptor, 0).stop
            if not self._record_extent():
                sync_directory(directory)
            self._appender.start(self._descriptor, self._active.end)
        except BaseException:
            self._held.release_all()
            os.close(self._descriptor)
            raise

    @property
    def position(self) -> tuple[Path, int]:
        """The current segment file of the journal, and the offset at which the next write goes if it fits there."""
        return self._active.file, self._active.end

    def disk_bytes(self) -> int:
        """Return the total size of the journal's files, including spares. May be called from any thread."""
        with suppress(FileNotFoundError), os.scandir(self._directory) as entries:
            return sum(_size(entry) for entry in entries)
        return 0

    def deleted_segments(self) -> DeletedSegments:
        return self._held.find_deleted(self._segments)

    def has_small_files(self) -> bool:
        """Return whether the files that `rewrite_small_files` restores are known to be in place."""
        with suppress(OSError):
            return self._held.has_small_files() and not self._lacks_extent()
        return False

    def _lacks_extent(self) -> bool:
        return self._has_extent and not recorded_extents(self._directory)

    def rewrite_small_files(self) -> list[Path]:
        """Write back the small files that another program has deleted, and return them.

        The extent file, whose name varies, is returned as *.extent. Raises OSError, JournalInUseError or
        SyncFailedError.
        """
        if self._is_wiped():
            return []
        rewritten = self._held.rewrite_small_files()
        if self._lacks_extent() and is_dir(self._directory):
            rewritten.append(self._directory / "*.extent")

        if rewritten:  # the identity file holds the extent too
            with self._failing_on_error(self._active.file):
                self._sync_segments()
                self._record_extent()
        return rewritten

    def _is_wiped(self) -> bool:
        """Return whether another program has deleted or replaced the active segment."""
        return self._held.is_gone(self._active)

    def _open_active(self, file: Path) -> None:
        former = self._descriptor
        self._descriptor = open_file(file, os.O_RDWR, is_synced=self._is_synced)
        os.close(former)
        self._fence.hold(self._descriptor)
        self._appender.start(self._descriptor, 0)

    def write(self, group: WriteGroup) -> None:
        """Write `group` as one frame, which is durable on return unless fsync is disabled. Raises SyncFailedError."""
        parts = group.parts
        record_bytes = group.record_bytes
        if self._cipher is not None:
            parts = encrypt_parts(parts, self._cipher)
            record_bytes = sum(map(len, parts))

        active = self._segments[-1]
        if active.end and active.end + frame_size(record_bytes) > self._segment_bytes:
            self.roll()
            active = self._active
        starts_segment = not active.end
        if starts_segment:
            # Recovery starts from this record once the earlier segments have been removed.
            parts = [encode_state(group.before), *parts]

        frame = encode_frame(parts, sequence=self._sequence + 1, previous=self._checksum, seed=self._seed)
        assert self._is_usable
        try:  # `_failing_on_error` would cost six calls for each write
            self._appender.append(frame.buffers, frame.size)
        except OSError as error:
            raise self._failure(active.file, error) from error

        self._sequence += 1
        self._checksum = frame.checksum
        active.end += frame.size
        if group.is_reset:  # it makes all earlier segments obsolete
            for segment in self._segments:
                segment.last_index = 0
        active.last_index = group.last_index
        self._first_index = group.first_index

        if starts_segment and self._is_synced:
            with self._failing_on_error(active.file):
                self._record_extent()

    def _record_extent(self, *, is_final: bool = False) -> bool:
        """Record that the journal reaches its last frame, which must be durable, and set the active segment's size.

        `is_final` means that no more frames follow. Return whether the extent was recorded, which includes an fsync of
        the directory.
        """
        active = self._active
        if not active.end:  # recovery removes a segment that has no frame
            return False
        if self._is_wiped():
            return False

        # With a fixed size, recovery can tell a file that was cut short from a write that a crash interrupted.
        is_fixed = self._is_synced and not is_final
        size = os.fstat(self._descriptor).st_size
        if is_fixed:
            wanted = max(active.end, self._segment_bytes)
            extent = Extent(active.number, self._sequence, file_bytes=wanted)
        else:
            preallocated = min(active.allocated, self._segment_bytes)
            wanted = max(active.end, preallocated)
            extent = Extent(active.number, self._sequence, file_bytes=0)

        # The file grows before the record and shrinks after it, so it is never shorter than the extent says.
        try:
            if is_fixed:
                if size < wanted:
                    os.ftruncate(self._descriptor, wanted)
                sync_data(self._descriptor)  # an earlier process may have set the size without an fsync
            record_extent(self._directory, extent, self._fence)
            if size > wanted:  # it ends with a hole, or was preallocated for a larger volume
                os.ftruncate(self._descriptor, wanted)
        except OSError as error:
            if error.errno not in (*_DISK_FULL, errno.EFBIG):  # writes that still fit must succeed
                raise
            logger.warning("cannot record the extent of the journal: %s", error)
            self._has_extent = False
            return False
        self._has_extent = True
        return True

    @property
    def has_obsolete_segments(self) -> bool:
        """Whether the oldest segment holds only trimmed entries, so that `recycle` can remove it."""
        return len(self._segments) > 1 and self._segments[0].last_index < self._first_index

    def recycle(self) -> None:
        """Turn obsolete segments into spare files, or delete them. Raises SyncFailedError."""
        if self.has_obsolete_segments:
            self.sync()  # recovery needs the first frame of the segment that becomes the oldest
        while self.has_obsolete_segments and not self._is_wiped():
            segment = self._segments.pop(0)
            self._held.release(segment.file)
            with self._failing_on_error(segment.file):
                try:
                    self._remove(segment)
                except FileNotFoundError as error:
                    if exists(segment.file):  # otherwise another program was faster
                        raise self._failure(segment.file, error) from error
                sync_directory(self._directory)

    def _remove(self, segment: LiveSegment) -> None:
        """Turn an obsolete segment into a spare if one is wanted, or else delete it."""
        if self._keeps_full_spares and self._is_worth_keeping(segment.file):
            spare = self._make_spare(segment.file)
            allocated = max(segment.end, segment.allocated)
            if spare.stat().st_size > allocated:  # a hole would pass for preallocated space
                self._fence.truncate(spare, allocated)
            self._spares.append(spare)
        else:
            self._fence.remove(segment.file)

    @property
    def can_shrink(self) -> bool:
        """Whether the journal may have obsolete or preallocated files that `shrink` could delete to free disk space."""
        return self.has_obsolete_segments or self._keeps_full_spares

    def shrink(self) -> None:
        """Free disk space by deleting obsolete segments, and all spares but the ballast. Raises SyncFailedError."""
        self.recycle()
        self._keeps_full_spares = False
        with self._failing_on_error(self._directory):
            while len(self._spares) > 1:
                self._fence.remove(self._spares.pop(), missing_ok=True)
            if self._spares and self._spares[0].stat().st_size > BALLAST_BYTES:
                self._fence.truncate(self._spares[0], BALLAST_BYTES)

    def _is_worth_keeping(self, file: Path) -> bool:
        """Return whether to keep an unused file as a spare. An oversized one would waste its extra space forever."""
        return (
            len(self._spares) < SPARE_SEGMENTS_MAX
            and file.stat().st_size <= self._segment_bytes
            and may_keep_spares(read_volume(self._directory))
        )

    def sync(self) -> None:
        """Fsync all written frames if the journal runs without fsync; otherwise they are already durable.

        Raises SyncFailedError.
        """
        if self._is_synced:
            return
        with self._failing_on_error(self._active.file):
            self._sync_segments()
            self._record_extent()

    def _sync_segments(self) -> None:
        sync_data(self._descriptor)
        for file in self._unsynced_segments:
            with suppress(FileNotFoundError):  # it has been recycled or deleted
                _sync(file)
        self._unsynced_segments = []

    def finish(self) -> None:
        """Record that no write is torn, at an orderly stop. Only `close` may follow. Raises SyncFailedError."""
        if self._is_synced:
            with self._failing_on_error(self._directory):
                self._record_extent(is_final=True)
        else:
            self.sync()

    @property
    def can_prepare(self) -> bool:
        """Whether the active segment or the next spare may still need to be preallocated with zeros."""
        return self._should_prepare and self._is_usable

    def prepare(self) -> None:
        """Preallocate one more chunk of the active segment or, once that has its full size, of the next spare.

        A full disk only stops preallocation: writes that still fit are unaffected. Other errors raise SyncFailedError.
        """
        try:
            with self._failing_on_error(self._directory):
                volume = read_volume(self._directory)
            active = self._active
            allocated = max(active.end, active.allocated)
            if not may_preallocate(volume) or self._is_wiped():
                self._should_prepare = False
            elif allocated < self._segment_bytes:
                active.allocated = self._fill(active.file, allocated)
            elif self._keeps_full_spares and may_keep_spares(volume):
                self._should_prepare = self._prepare_spare(self._segment_bytes)
            else:
                self._should_prepare = self._prepare_spare(BALLAST_BYTES)
        except SyncFailedError as failure:
            error = failure.__cause__
            if not isinstance(error, OSError) or error.errno not in _DISK_FULL:
                raise
            # Only zeros failed to be written, so the frames are unaffected.
            self._is_usable = True
            self._should_prepare = False
            logger.warning("the disk is too full to preallocate journal files directory=%s", self._directory)

    def close(self) -> None:
        os.close(self._descriptor)
        self._held.close()

    @property
    def _active(self) -> LiveSegment:
        return self._segments[-1]

    def roll(self) -> None:
        """Start the next segment, reusing a spare file if there is one."""
        number = self._active.number + 1
        file = segment_file(self._directory, number)
        while self._active.number < number and not self._is_wiped():  # a deleted spare interrupts the attempt
            with self._failing_on_error(file):
                if not self._spares:
                    self._spares.append(self._new_spare())
                self._fence.rename(self._spares[0], file)
                del self._spares[0]
                sync_directory(self._directory)

                self._open_active(file)
                self._held.hold(file)
                if not self._is_synced:
                    self._unsynced_segments.append(self._active.file)
                self._segments.append(LiveSegment(number, file, allocated=os.fstat(self._descriptor).st_size))
        self._should_prepare = True
        self._keeps_full_spares = True

    def _prepare_spare(self, wanted_bytes: int) -> bool:
        """Preallocate one more chunk of the next spare, and return whether to continue towards `wanted_bytes`."""
        wanted_bytes = min(wanted_bytes, self._segment_bytes)
        is_short = True
        with self._failing_on_error(self._directory):
            if not self._spares:
                self._spares.append(self._new_spare())
            size = self._spares[0].stat().st_size
            if size < wanted_bytes:
                size = self._fill(self._spares[0], size)
            is_short = size < wanted_bytes

        # A deleted spare may be the start of a wipe, and a new one would keep `rm -rf` from removing the directory.
        return is_short and bool(self._spares)

    def _fill(self, file: Path, offset: int) -> int:
        """Write one chunk of zeros at `offset`, and return the offset after it."""
        # The chunk ends at a page boundary, or the next one would have to read that page from a busy disk.
        size = min(len(_ZEROS) - offset % PAGE_BYTES, self._segment_bytes - offset)
        with self._failing_on_error(file):
            descriptor = open_file(file, os.O_WRONLY, is_synced=self._is_synced)
            try:
                self._fence.hold(descriptor)  # the write must fail if the directory lock is lost
                offset += write_at(descriptor, [_ZEROS[:size]], offset)
                # Direct I/O has no use for cached zeros. Buffered writes are faster with them, so there they stay.
                if self._appender.is_direct:
                    start_writeback(descriptor, 0, 0)  # the file is clean, so this only evicts it from the cache
            finally:
                os.close(descriptor)
        return offset

    def _new_spare(self) -> Path:
        file = _free_spare_file(self._directory)
        self._fence.touch(file, exist_ok=False)
        return file

    def _make_spare(self, segment: Path) -> Path:
        spare = _free_spare_file(self._directory)
        self._fence.rename(segment, spare)
        return spare

    def _retire_unused(self) -> None:
        """Turn the segment files after the active one into spares. Recovery found no complete frame in them.

        The highest number goes first, so that the numbering never has a gap.
        """
        for number in reversed(segment_numbers(self._directory)):
            if number <= self._active.number:
                break
            self._make_spare(segment_file(self._directory, number))
            sync_directory(self._directory)

    def _rewrite_last_frame(self) -> None:
        """Write the last recovered frame again, to make sure that it is durable.

        A process that was killed, or stopped by a failed fsync, may have left that frame only in the page cache, where
        it appears to be written. After a failed fsync another fsync would not help, but writing the same bytes again
        does. The rewrite also repairs a flipped bit that recovery corrected in this frame.
        """
        active = self._active
        data = read_at(self._descriptor, active.end - active.last_frame, active.last_frame)
        frame = read_frame(data, 0, self._seed)
        if frame is not None:  # otherwise nothing has been written yet
            write_all(self._descriptor, [reencode_frame(frame)], active.last_frame)

    @contextmanager
    def _failing_on_error(self, file: Path) -> Iterator[None]:
        """Convert an OSError into SyncFailedError, and mark the journal unusable so that no file is touched again.

        If another program has deleted a spare or the active segment, the rest of the `with` block is skipped instead.
        """
        assert self._is_usable
        try:
            yield
        except FileNotFoundError as error:
            spares = [spare for spare in self._spares if exists(spare)]
            if spares == self._spares and not self._is_wiped():
                raise self._failure(file, error) from error
            self._spares = spares
        except OSError as error:
            raise self._failure(file, error) from error

    def _failure(self, file: Path, error: OSError) -> SyncFailedError:
        """Mark the journal unusable, and return the error to raise."""
        self._is_usable = False
        return SyncFailedError(file, str(error))


def _sync(file: Path) -> None:
    descriptor = open_file(file, os.O_RDWR)
    try:
        sync_data(descriptor)
    finally:
        os.close(descriptor)


def _create_directory(directory: Path) -> None:
    if not is_dir(directory):
        directory.mkdir(mode=0o700, parents=True)
        sync_directory(directory.parent)


def _size(entry: os.DirEntry[str]) -> int:
    """Return the size of a file, or 0 if the writer thread has just removed it."""
    try:
        return entry.stat().st_size
    except FileNotFoundError:
        return 0


def _create(directory: Path, identity: JournalIdentity, fence: Fence) -> None:
    """Create an empty journal: its initial segment, then its identity file, which `JournalFiles` makes durable."""
    fence.touch(segment_file(directory, 1))
    sync_directory(directory)
    write_identity(directory, identity, fence)


def _remove_leftovers(directory: Path, leftovers: list[Path], fence: Fence) -> None:
    """Durably take the segments and spares that a restored copy did not replace out of the journal (see `overlay`).

    This must precede the recording of a new extent, after which they could no longer be recognised.
    """
    for file in leftovers:
        if file.suffix == SPARE_SUFFIX:
            fence.remove(file)
        else:  # if the restore was a mistake, this may be the only copy of some entries
            kept = file.with_suffix(".leftover")
            logger.warning("a copy was restored over the journal: if that was intended, delete %s", kept)
            fence.rename(file, kept)
        sync_directory(directory)


def _finalize_unsynced(directory: Path, recovery: JournalRecovery, fence: Fence) -> None:
    """Fsync the recovered part of a journal that was written without fsync, and remove all data after it.

    A later recovery would otherwise mistake that data for newer frames.
    """
    last = recovery.segments[-1] if recovery.segments else LiveSegment(1, segment_file(directory, 1))
    for number in reversed(segment_numbers(directory)):
        if number > last.number:
            fence.remove(segment_file(directory, number))
            sync_directory(directory)

    # Withdraw a recorded file size first, or the truncation would look like damage.
    if recovery.extent.file_bytes:
        record_extent(directory, recovery.extent._replace(file_bytes=0), fence)
    fence.truncate(last.file, last.end)
    for segment in recovery.segments or [last]:
        _sync(segment.file)


def _record_sync_mode(directory: Path, fence: Fence, *, is_synced: bool) -> None:
    """Create or remove the marker file which records that frames are written without fsync."""
    marker = directory / UNSYNCED_FILE
    if is_synced:
        fence.remove(marker)
    else:
        fence.touch(marker)
    sync_directory(directory)


def _free_spare_file(directory: Path) -> Path:
    candidates = (directory / f"{number}{SPARE_SUFFIX}" for number in range(1, 1_000_000))
    return next(file for file in candidates if not exists(file))
