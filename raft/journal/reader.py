"""Reads a journal's files, for startup and for all tools. It modifies nothing, and takes no lock."""

import mmap
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft.errors import CorruptionError
from stan_common.file_checks import exists, glob
from stan_common.memory_budget import scaled

from .extent import Extent, recorded_extents
from .frame import SegmentData, journal_seed, read_frame, read_frames
from .identity import IDENTITY_FILE, SEGMENT_SUFFIX, SPARE_SUFFIX, read_identity, segment_file
from .overlay import find_extent
from .recovery import JournalRecovery
from .replay import Salvage
from .sealing import EntryCipher
from .unloaded import Unloader

UNSYNCED_FILE: Final = "unsynced"
"""An empty file that exists while the journal is written without fsync."""

COPY_MAX_BYTES: Final = scaled(256 * 1024 * 1024)
"""The size of the largest segment that is copied into memory to be read."""

ATTEMPTS_MAX: Final = 5
"""Maximum number of attempts to read the newest segments, which the writer may recycle before they are opened."""


def read_journal(
    directory: Path,
    cipher: EntryCipher | None = None,
    *,
    salvage: Salvage | None = None,
    keeps_commands: bool = True,
    loaded_max_bytes: int | None = None,
) -> JournalRecovery:
    """Read and validate all segments. The journal must not be written to meanwhile.

    With `loaded_max_bytes`, older commands are left on disk, and the caller must load those that it uses (see
    `unloaded`).

    Raises CorruptionError, VersionError or OSError. With `salvage`, damaged segments are reported there instead.
    """
    seed = _seed(directory) if salvage is None else journal_seed(salvage.incarnation)
    extent, is_overlaid = find_extent(directory)
    recovery = JournalRecovery(
        seed,
        was_synced=not exists(directory / UNSYNCED_FILE),
        cipher=cipher,
        extent=extent,
        salvage=salvage,
        keeps_commands=keeps_commands,
        unloader=None if loaded_max_bytes is None else Unloader(cipher, loaded_max_bytes),
    )

    numbers = segment_numbers(directory)
    if is_overlaid:
        own = _restored_segments(directory, numbers, extent, seed)
        recovery.leftovers = [segment_file(directory, number) for number in numbers if number not in own]
        recovery.leftovers += glob(directory, f"*{SPARE_SUFFIX}")  # their frames may be newer than the copy's
        numbers = own

    # Segments are numbered consecutively and reach at least the extent, so any missing number is damage.
    newest = max(1, extent.segment, *numbers)
    for number in range(min(numbers, default=newest), newest + 1):
        file = segment_file(directory, number)
        if number in numbers:
            recovery.feed(number, file, read_segment(file))
        else:
            recovery.report(CorruptionError(file, 0, expected="a segment", found="no file"))
    recovery.finish()
    return recovery


def _restored_segments(directory: Path, numbers: list[int], extent: Extent, seed: int) -> list[int]:
    """Return those of the segment `numbers` that belong to a copy which was restored over the directory.

    They are the first chain that reaches the segment of the copy's `extent`. If no chain does, all are returned.
    """
    # Segments above every recorded extent cannot be left over, so they belong to a copy that is the newer state.
    highest_recorded = max(recorded.segment for recorded in recorded_extents(directory).values())
    unrecorded = [number for number in numbers if number > highest_recorded]
    reached = extent.segment or max(unrecorded, default=0)

    for chain in _chains(directory, numbers, seed):
        if chain[-1] >= reached:
            return chain
    return numbers


def _chains(directory: Path, numbers: list[int], seed: int) -> list[list[int]]:
    """Group the segments into *chains*, in which each frame names the checksum of the frame before it.

    A segment without a first frame is in no chain.
    """
    chains: list[list[int]] = []
    checksum = None
    for number in numbers:
        data = read_segment(segment_file(directory, number))
        frame = read_frame(data, 0, seed)
        if frame is None:
            continue
        if frame.header.previous != checksum:
            chains.append([])
            checksum = frame.header.previous
        chains[-1].append(number)

        # Find the checksum of the segment's last frame, which the next segment must continue.
        at = 0
        while frame is not None and frame.header.previous == checksum:
            checksum = frame.header.checksum
            at += frame.header.frame_bytes
            frame = read_frame(data, at, seed)
    return chains


def read_last_index(directory: Path) -> int:
    """Return the last index of a journal that another process may be writing, or 0 if the journal is empty.

    Every entry that was written before the call is found. Raises CorruptionError, VersionError or OSError.
    """
    seed = _seed(directory)
    for _attempt in range(ATTEMPTS_MAX):
        with suppress(FileNotFoundError):
            # The newest segment may be a reused file that still has only old frames, with lower sequence numbers.
            ends = [_end_of(directory, number, seed) for number in segment_numbers(directory)[-2:]]
            if ends:
                _sequence, last_index = max(ends)
                return last_index
    raise CorruptionError(directory, 0, expected=f"files named *{SEGMENT_SUFFIX}", found="none")


def _end_of(directory: Path, number: int, seed: int) -> tuple[int, int]:
    """Return the sequence number of a segment's last frame, and the log's last index after that frame."""
    file = segment_file(directory, number)
    recovery = JournalRecovery(seed, keeps_commands=False)
    # A copy of the segment may not fit beside the server, and a mapping would fault if the writer shortened the file.
    with file.open("rb") as opened, suppress(CorruptionError):
        recovery.feed_alone(number, file, read_frames(opened.read, seed))
    return recovery.sequence, recovery.log.next_index - 1


def _seed(directory: Path) -> int:
    identity = read_identity(directory)
    if identity is None:
        raise CorruptionError(directory / IDENTITY_FILE, 0, expected="the identity of a journal", found="no file")
    return journal_seed(identity.incarnation)


def read_segment(file: Path) -> SegmentData:
    """Return a segment's content. It is mapped if a copy would exceed the memory budget (O883).

    A copy is preferred, because an I/O error in a mapping kills the process without a message.
    """
    if file.stat().st_size > COPY_MAX_BYTES:
        with file.open("rb") as opened, suppress(OSError):  # some file systems cannot map files
            return mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ)
    return file.read_bytes()


def segment_numbers(directory: Path) -> list[int]:
    """Return the numbers of all segment files in `directory`, in ascending order."""
    return sorted(int(file.stem) for file in glob(directory, "[0-9]" * 16 + SEGMENT_SUFFIX))
