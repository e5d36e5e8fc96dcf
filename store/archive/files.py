"""Writes archive slices to files for the operator's archive script, and tracks which of them it has processed (O553).

Each slice has two files and a marker:

    archive/CHANNEL/msgs.N.dat.bak    per message: u32 length, encoded message
    archive/CHANNEL/msgs.N.idx.bak    per message: u64 sequence, u64 offset in the data file, i64 timestamp, u32 size
    archive/.due/ID-FIRST-LAST        marker, kept until the script exits: a dangling symlink to CHANNEL/msgs.N

Numbers are little-endian. N is the slice's first sequence, or the next free number if an earlier slice's files have
that name. On a nearly full disk, a slice is divided into small *parts*, each of which is written like a slice (O606).

The files and the marker are durable before the messages are deleted. The files get their final names only after the
marker exists, so a slice that a crash interrupts is either written again or found by `unfinished_slices`.
"""

import os
from collections.abc import Iterable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import accumulate, chain, count
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final, Self

from stan_common.file_checks import exists, glob, is_dir, is_symlink
from store.archive.slices import ArchiveSlice
from store.entries.message import timestamp_ns
from store.files.fence import NO_FENCE, Fence
from store.files.room import ARCHIVE_PART_SHARE, ARCHIVE_SHARE, require_room, room_in
from store.files.system import sync_directory, sync_file
from store.files.volume import read_volume

DIRECTORY: Final = "archive"

DUE_DIRECTORY: Final = ".due"
"""The subdirectory of `archive/` for markers. No channel name begins with a dot (B61), so it cannot clash with one."""

LENGTH: Final = Struct("<I")
INDEX: Final = Struct("<QQqI")
DATA_SUFFIX: Final = ".dat.bak"
TEMPORARY_SUFFIX: Final = ".tmp"

SLICES_MAX: Final = 64
"""Maximum number of slices whose files are fsynced together. It limits the number of open files."""

SYNCS_MAX: Final = 16

PART_MAX_BYTES: Final = 4 * 1024 * 1024
"""Maximum total size of the parts that are written before waiting for the archive script to process them."""


@dataclass(frozen=True, slots=True)
class ArchivedSlice:
    """The paths of a slice's data file, index file and marker. After a crash, the script is run for marked slices."""

    channel: str
    data_file: Path
    index_file: Path
    marker: Path
    is_part: bool = field(default=False, compare=False)
    fence: Fence = field(default=NO_FENCE, compare=False, repr=False)

    @property
    def is_due(self) -> bool:
        """Whether the operator's archive script has yet to finish processing these files."""
        return os.path.lexists(self.marker)

    def done(self) -> None:
        """Record that the archive script has exited, so that it is not run for these files again. Raises OSError."""
        self.fence.remove(self.marker, missing_ok=True)


class SliceWriter:
    """Writes slices to the archive in the data directory.

    The files of several slices are fsynced together, which takes little longer than for one slice (measured). Use the
    writer as a context manager: leaving the block waits for outstanding fsyncs.
    """

    def __init__(self, directory: Path, fence: Fence = NO_FENCE) -> None:
        self._fence = fence
        self._directory = directory
        self._due = directory / DIRECTORY / DUE_DIRECTORY
        self._syncs = ThreadPoolExecutor(SYNCS_MAX, "archive-sync")
        self._unsynced: dict[ArchivedSlice, list[Future[None]]] = {}
        """The slices added since the last `finish` call, with the futures of their fsyncs."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._syncs.shutdown()

    @property
    def is_full(self) -> bool:
        return len(self._unsynced) >= SLICES_MAX

    def add(self, archive_slice: ArchiveSlice, blocks: Iterable[tuple[int, list[bytes]]]) -> int:
        """Write messages to temporary archive files, unless that was done before a crash. Return the bytes written.

        `blocks` yields (first sequence, consecutive messages) pairs. The slice is archived only once `finish` has
        returned. This call blocks. Raises OSError, in which case the slice's files are removed.
        """
        marker = self._due / f"{archive_slice.channel_id}-{archive_slice.first_seq}-{archive_slice.last_seq}"
        if is_symlink(marker):
            return 0
        size, share = (part_bytes(self._directory), ARCHIVE_PART_SHARE) if archive_slice.is_part else (0, ARCHIVE_SHARE)
        require_room(self._directory, size, "archiving", "remove archived files, or enlarge the volume", share=share)
        subdirectory = self._directory / DIRECTORY / archive_slice.channel
        for needed in (self._due.parent, self._due, subdirectory):
            if not exists(needed):
                needed.mkdir(mode=0o700)
                sync_directory(needed.parent)
        taken = {other.data_file for other in self._unsynced}
        names = (_names(subdirectory, number) for number in count(archive_slice.first_seq))
        files = next(files for files in names if files[0] not in taken and not any(map(exists, files)))
        archived = ArchivedSlice(archive_slice.channel, *files, marker, archive_slice.is_part, self._fence)
        try:
            with ExitStack() as opened:
                data, index = (self._create(_temporary_path(file), opened) for file in files)
                offset = 0
                for first_seq, messages in blocks:
                    records, indexes = _encoded(first_seq, messages, offset)
                    data.write(records)
                    index.write(indexes)
                    offset += len(records)
                data.flush()
                index.flush()
                size = offset + index.tell()
                opened.pop_all()
        except OSError:
            _remove(archived)
            raise
        self._unsynced[archived] = [self._syncs.submit(_sync, file) for file in (data, index)]
        return size

    def _create(self, file: Path, opened: ExitStack) -> BinaryIO:
        """Create `file` for writing. Its writes need no fence, because a successor reads it only if it has a marker."""
        with self._fence.creating(file) as place:
            return opened.enter_context(place.open("wb"))

    def finish(self) -> list[ArchivedSlice]:
        """Fsync the archive files added since the last call, give them their final names, and return them.

        This call blocks. Raises OSError, in which case no incomplete file is left for the archive script to find.
        """
        slices, self._unsynced = self._unsynced, {}
        if not slices:
            return []
        wait(chain.from_iterable(slices.values()))
        try:
            for sync in chain.from_iterable(slices.values()):
                sync.result()
            for subdirectory in {archive_slice.data_file.parent for archive_slice in slices}:
                sync_directory(subdirectory)
            for archive_slice in slices:
                name = archive_slice.data_file.name.removesuffix(DATA_SUFFIX)
                with self._fence.creating(archive_slice.marker) as place:
                    place.symlink_to(Path("..", archive_slice.channel, name))
            sync_directory(self._due)
        except OSError:
            for archive_slice in slices:
                _remove(archive_slice)
            raise
        for archive_slice in slices:
            _rename_files(archive_slice)
        return list(slices)


def fits(directory: Path, size: int) -> bool:
    try:
        return size <= room_in(directory, ARCHIVE_SHARE)
    except OSError:
        return False


def part_bytes(directory: Path) -> int:
    """Return the total size of the parts that may await the archive script at once on the volume of `directory`."""
    with suppress(OSError):  # writing the part reports the error
        return min(PART_MAX_BYTES, read_volume(directory).reserve_bytes // 8)
    return PART_MAX_BYTES


def archived_bytes(directory: Path) -> int:
    total = 0
    for subdirectory, _, names in os.walk(directory / DIRECTORY):
        for name in names:
            with suppress(OSError):  # the script may remove files concurrently
                total += Path(subdirectory, name).lstat().st_size
    return total


def unfinished_slices(directory: Path, fence: Fence = NO_FENCE) -> list[ArchivedSlice]:
    """Return the slices that the archive script has yet to process, ordered by channel ID and sequence.

    Those whose data file the script has already removed are omitted. Raises OSError.
    """
    due = directory / DIRECTORY / DUE_DIRECTORY
    slices = []
    markers = due.iterdir() if exists(due) else ()
    for marker in sorted(markers, key=lambda marker: [int(number) for number in marker.name.split("-")]):
        _, channel, name = marker.readlink().parts
        data_file, index_file = _names(directory / DIRECTORY / channel, int(name.rpartition(".")[2]))
        archive_slice = ArchivedSlice(channel, data_file, index_file, marker, fence=fence)
        _rename_files(archive_slice)
        if exists(data_file):
            slices.append(archive_slice)
        else:
            archive_slice.done()
    for subdirectory in glob(due.parent, "*"):
        if is_dir(subdirectory) and not any(subdirectory.iterdir()):
            subdirectory.rmdir()
    return slices


def _rename_files(archive_slice: ArchivedSlice) -> None:
    """Rename the slice's temporary files. This needs no fsync, as recovery repeats a rename that a crash undid.

    It needs no fence either. At worst, a former owner renames a file that its successor would rename next.
    """
    for file in (archive_slice.data_file, archive_slice.index_file):
        with suppress(FileNotFoundError):
            _temporary_path(file).rename(file)


def _remove(archive_slice: ArchivedSlice) -> None:
    for path in (
        archive_slice.marker,
        _temporary_path(archive_slice.data_file),
        _temporary_path(archive_slice.index_file),
    ):
        archive_slice.fence.remove(path, missing_ok=True)


def _sync(file: BinaryIO) -> None:
    with file:
        sync_file(file.fileno())


def _encoded(first_seq: int, messages: list[bytes], offset: int) -> tuple[bytes, bytes]:
    """Encode consecutive messages for the data file and the index file, starting at data file position `offset`."""
    sizes = list(map(len, messages))
    offsets = accumulate((LENGTH.size + size for size in sizes), initial=offset)
    records = b"".join(chain.from_iterable(zip(map(LENGTH.pack, sizes), messages, strict=True)))
    return records, b"".join(map(INDEX.pack, count(first_seq), offsets, map(timestamp_ns, messages), sizes))


def _names(subdirectory: Path, number: int) -> tuple[Path, Path]:
    return subdirectory / f"msgs.{number}{DATA_SUFFIX}", subdirectory / f"msgs.{number}.idx.bak"


def _temporary_path(file: Path) -> Path:
    return file.with_name(file.name + TEMPORARY_SUFFIX)
