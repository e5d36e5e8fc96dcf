"""Finds the last index of a journal that another process may be writing. It only reads, and takes no lock.

Every entry that was fsynced before the call is found. The last one is in the segment with the highest number, or in the
previous segment if the newest has only just been started. Leftover frames in a reused file are recognised by their
lower sequences.
"""

from pathlib import Path
from typing import Final, NamedTuple

from raft.errors import CorruptionError

from .files import SEGMENT_SUFFIX, read_segment, segment_file, segment_numbers
from .frame import HEADER_BYTES, journal_seed, read_frame
from .identity import IDENTITY_FILE, read_identity
from .record import EntryRecord, ResetRecord, StateRecord, TruncateRecord, decode_records

ATTEMPTS_MAX: Final = 5
"""Maximum number of attempts to read the newest segments, which the writer may recycle before they are opened."""


class _End(NamedTuple):
    """The end of a segment: the sequence number of its last frame, and the log's last index after that frame."""

    sequence: int
    last_index: int


def read_last_index(directory: Path) -> int:
    """Return the index of the last entry in the journal in `directory`, or 0 if the journal is empty.

    Raises CorruptionError, VersionError or OSError.
    """
    identity = read_identity(directory)
    if identity is None:
        raise CorruptionError(directory / IDENTITY_FILE, 0, expected="the identity of a journal", found="no file")
    seed = journal_seed(identity.incarnation)
    for _ in range(ATTEMPTS_MAX):
        newest = sorted(segment_numbers(directory))[-2:]
        try:
            return max(_end_of(segment_file(directory, number), seed) for number in newest).last_index
        except (FileNotFoundError, ValueError):
            continue
    raise CorruptionError(directory, 0, expected=f"files named *{SEGMENT_SUFFIX}", found="none")


def _end_of(file: Path, seed: int) -> _End:
    data = read_segment(file)
    end = _End(0, 0)
    at = 0
    while (frame := read_frame(data, at, seed)) is not None:  # None at the end, or at a frame being written
        header, content, _ = frame
        if at and header.sequence != end.sequence + 1:
            break
        last_index = end.last_index
        for record in decode_records(content, header.record_bytes, file=file, offset=at + HEADER_BYTES):
            match record:
                case EntryRecord() | ResetRecord():
                    last_index = record.index
                case TruncateRecord():
                    last_index = record.index - 1
                case StateRecord():
                    last_index = record.next_index - 1
        end = _End(header.sequence, last_index)
        at += header.frame_bytes
    return end
