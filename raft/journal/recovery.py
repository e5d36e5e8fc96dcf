"""Rebuilds the log from the journal's segments, and detects corruption. Pure.

The log ends at the first position where the next frame is missing or incomplete. Normally this is a torn write: the
process stopped while writing, so the frame was never fsynced or acknowledged, and it is discarded. If the header of a
newer frame is found after that position, in the same or a later segment, the journal is corrupt instead, because a
frame is written only after the previous one has been fsynced (see `frame`). Acknowledged entries are then missing, and
CorruptionError reports the location.

The journal is also corrupt if it ends before its recorded extent, or at the end of a file that has become shorter (see
`extent`).

A journal written without fsync can lose any of its recent frames in a power failure. Newer frames then do not indicate
corruption, and are discarded as well.

The records of every complete frame are validated against the log that they change. The state record at the start of
each segment is validated against the records of the preceding segments.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from raft.errors import CorruptionError

from .extent import Extent
from .frame import (
    HEADER_BYTES,
    NO_PREVIOUS,
    JournalFrame,
    JournalHeader,
    SegmentData,
    decode_header,
    find_newer_header,
    read_frame,
)
from .record import EntryRecord, Record, ResetRecord, StateRecord, locate_records
from .replay import ReplayedLog, Salvage
from .sealing import EntryCipher, decrypt_record
from .unloaded import Unloader


@dataclass(slots=True)
class LiveSegment:
    """A segment that holds part of the current log, as opposed to leftover data."""

    number: int
    file: Path
    last_frame: int = 0
    """The offset at which the last complete frame starts."""
    end: int = 0
    """The offset at which the last complete frame ends, or 0 if there is none."""
    last_index: int = 0
    """The log's last index at the end of this segment, or 0 if a later reset of the log made the segment obsolete."""
    allocated: int = 0
    """The offset up to which the file is known to be preallocated."""


@dataclass(slots=True)
class JournalRecovery:
    """Replays a journal's segments in order. After `finish`, the fields describe the recovered journal.

    Writing resumes at the `end` of the last of `segments`. `sequence` and `checksum` identify the last complete frame.
    """

    seed: int
    """The seed of this journal's header checksums."""
    was_synced: bool = True
    """Whether each frame was fsynced before the next one was written."""
    cipher: EntryCipher | None = None
    """Cipher for decrypting encrypted entries, or None if no key is configured."""
    extent: Extent = field(default_factory=Extent)
    """The point that the journal is known to have reached."""
    leftovers: list[Path] = field(default_factory=list)
    """The segments and spares that a restored copy did not replace. They are not part of the journal."""
    salvage: Salvage | None = None
    """If set, damage is skipped and reported there, instead of raising CorruptionError."""
    keeps_commands: bool = True
    """If false, the entries in `log` have empty commands, and no cipher is needed."""
    unloader: Unloader | None = None
    """If set, it bounds the memory that the commands in `log` use."""
    log: ReplayedLog = field(default_factory=ReplayedLog)
    segments: list[LiveSegment] = field(default_factory=list)
    sequence: int = 0
    checksum: int = NO_PREVIOUS
    torn_bytes: int = 0
    """Size in bytes of the incomplete last frame; 0 if there is none or its header is incomplete too."""
    has_discarded_frames: bool = False
    """Whether frames after a missing frame were discarded. This happens only if fsync was disabled."""
    corrected: list[tuple[Path, int]] = field(default_factory=list)
    """File and offset of each frame in which a flipped bit was corrected."""

    _stopped_at: tuple[Path, int] | None = None
    """The file and offset at which replay did not find the next frame. It may still be found in a later segment."""
    _lost_end: CorruptionError | None = None
    """The error to report unless a later segment continues the journal."""

    def feed(self, number: int, file: Path, data: SegmentData) -> None:
        """Replay the next segment, whose content is `data`. Raises CorruptionError."""
        if self.has_discarded_frames:
            return
        if self._stopped_at is None and number > 1:
            self._begin_trimmed(file, data)

        # The outer loop repeats only in a salvage, which resumes at the next frame after the damage.
        at: int | None = 0
        while at is not None:
            while (frame := self._next_frame(file, data, at)) is not None:
                if frame.is_corrected:
                    self.corrected.append((file, at))
                if not self.segments or self.segments[-1].number != number:
                    self.segments.append(LiveSegment(number, file))
                try:
                    self._replay(self.segments[-1], at, frame.header, frame.content)
                except CorruptionError as error:
                    self.report(error)
                at += frame.header.frame_bytes
                del frame  # or two frames would be in memory while the next one is read

            if number == self.extent.segment:
                self._check_extent(file, data, at)
            at = self._check_nothing_newer(number, file, data, at)

    def feed_alone(self, number: int, file: Path, frames: Iterable[JournalFrame]) -> None:
        """Replay a single segment for as long as each frame continues the one before it. Raises CorruptionError.

        Unlike `feed`, this does not look for damage after those frames, so it does not need the segment in memory.
        """
        assert not self.segments
        segment = LiveSegment(number, file)
        self.segments.append(segment)

        at = 0
        for frame in frames:
            header = frame.header
            if at == 0 and number > 1:
                self._continue_at(header)
            if header.sequence != self.sequence + 1 or header.previous != self.checksum:
                return
            self.sequence = header.sequence
            self.checksum = header.checksum
            self._replay(segment, at, header, frame.content)
            at += header.frame_bytes

    def finish(self) -> None:
        """Raise CorruptionError if, with all segments replayed, the log's newest or oldest entries are missing."""
        start = self.log.start_index
        has_reported_loss = self.salvage is not None and bool(self.salvage.losses)
        if self._lost_end is not None:
            self.report(self._lost_end)
        elif start > self.log.first_index and not has_reported_loss:
            file = self.segments[0].file
            error = CorruptionError(file, 0, expected=f"entry {self.log.first_index}", found=f"entry {start}")
            self.report(error, is_gap=False)

    def report(self, error: CorruptionError, *, is_gap: bool = True) -> None:
        """Raise `error`, unless this is a salvage. `is_gap` means that records are missing at the current position."""
        if self.salvage is None:
            raise error
        self.salvage.skip(error, is_gap=is_gap)

    def _check_extent(self, file: Path, data: SegmentData, at: int) -> None:
        """Set `_lost_end` if the extent's segment, whose frames end at offset `at`, has less than the extent records.

        A file that has lost only unused space is accepted, because a writer that kept no extent may have shortened it.
        """
        extent = self.extent
        size = len(data)
        is_shortened = self.was_synced and size < extent.file_bytes
        reaches_end = size < at + HEADER_BYTES or size == at + self._torn_bytes(data, at)
        if is_shortened and reaches_end:
            self._lost_end = CorruptionError(
                file, at, expected=f"a file of {extent.file_bytes} bytes", found=f"{size} bytes"
            )
        elif self.sequence < extent.sequence:
            self._lost_end = CorruptionError(
                file, at, expected=f"frame {self.sequence + 1}", found=_describe_header(data, at)
            )

    def _begin_trimmed(self, file: Path, data: SegmentData) -> None:
        """Start recovery from the first frame in `data`, when the journal's older segment files have been deleted.

        The frame supplies the sequence number and checksum against which the following frames are validated. It must be
        complete, because older segments are removed only after it has been fsynced.
        """
        frame = read_frame(data, 0, self.seed)
        if frame is None:
            self.report(CorruptionError(file, 0, expected="a complete frame", found=_describe_header(data, 0)))
            return
        self._continue_at(frame.header)

    def _continue_at(self, header: JournalHeader) -> None:
        """Accept the frame with `header` as the next one, although its predecessor has not been read."""
        self.sequence = header.sequence - 1
        self.checksum = header.previous

    def _next_frame(self, file: Path, data: SegmentData, at: int) -> JournalFrame | None:
        """Advance to the frame at offset `at` and return it, if it is complete and has the next sequence number."""
        frame = read_frame(data, at, self.seed)
        if frame is None or frame.header.sequence != self.sequence + 1:
            return None
        header = frame.header
        if header.previous != self.checksum:
            expected = f"a frame that follows checksum {self.checksum:08x}"
            self.report(CorruptionError(file, at, expected=expected, found=f"{header.previous:08x}"))

        self._lost_end = None
        self.sequence = header.sequence
        self.checksum = header.checksum
        self.torn_bytes = 0
        return frame

    def _replay(self, segment: LiveSegment, at: int, header: JournalHeader, content: bytes) -> None:
        """Apply the records of the frame at offset `at` to the log, and extend `segment` to include that frame."""
        file = segment.file
        offset = at + HEADER_BYTES
        starts_segment = at == 0
        for stored, end in locate_records(content, header.record_bytes, file=file, offset=offset):
            record = stored
            if isinstance(record, StateRecord) != starts_segment:
                expected = "a state record at the start of a segment, and only there"
                raise CorruptionError(file, offset, expected=expected, found=_describe_record(record))
            begins_log = starts_segment and len(self.segments) == 1
            starts_segment = False

            if not self.keeps_commands and isinstance(record, EntryRecord):
                record = EntryRecord(record.index, record.term, b"")
            record = decrypt_record(record, self.cipher, file=file, offset=offset)

            # After damage, records may no longer fit the log, so the salvage decides which of them to keep.
            if self.salvage is not None and self.salvage.losses:
                self.salvage.apply(self.log, record)
                continue
            if begins_log and isinstance(record, StateRecord):
                problem = self.log.begin(record)
            else:
                problem = self.log.apply(record)
            if problem is not None:
                raise CorruptionError(file, offset, expected=problem, found=_describe_record(record))

            if self.unloader is not None and isinstance(stored, EntryRecord):
                self.unloader.added(self.log, stored, file, end)
            if isinstance(record, ResetRecord):
                for obsolete in self.segments:
                    obsolete.last_index = 0

        segment.last_frame = at
        segment.end = at + header.frame_bytes
        segment.last_index = self.log.next_index - 1

    def _check_nothing_newer(self, number: int, file: Path, data: SegmentData, at: int) -> int | None:
        """Check that the journal's data really ends at offset `at`, where the next expected frame was not found.

        Raises CorruptionError if a newer frame follows, because data in between was lost. If the journal was written
        without fsync, such newer frames are discarded instead. A salvage continues at the returned offset.
        """
        missing = self.sequence + 1
        newer = find_newer_header(data, at, missing, self.seed)
        if newer is None:
            if at or self._stopped_at is None:
                self._stopped_at = file, at
            self.torn_bytes = max(self.torn_bytes, self._torn_bytes(data, at))
            return None

        # Without fsync, a power failure can leave gaps, but only after the extent, which follows each fsync.
        has_reached_extent = number >= self.extent.segment and self._lost_end is None
        if not self.was_synced and has_reached_extent:
            self.has_discarded_frames = True
            return None

        newer_at, header = newer
        if newer_at == 0 and self._stopped_at is not None:
            # This segment starts with a valid header, so the frame was lost at the end of the previous segment.
            file, at = self._stopped_at
            actual = f"frame {header.sequence} in a later segment"
        else:
            actual = f"{_describe_header(data, at)}, and frame {header.sequence} at byte {newer_at}"
        self.report(CorruptionError(file, at, expected=f"frame {missing}", found=actual))
        self._continue_at(header)
        return newer_at

    def _torn_bytes(self, data: SegmentData, at: int) -> int:
        """Return the size of the incomplete frame at offset `at`. Leftovers from a reused file count as 0."""
        header = decode_header(data, at, self.seed)
        if header is None or header.sequence != self.sequence + 1:
            return 0
        return min(header.frame_bytes, len(data) - at)


def _describe_header(data: SegmentData, at: int) -> str:
    header = data[at : at + HEADER_BYTES]
    if not header:
        return "the end of the file"
    return f"bytes {header.hex()}" if header.strip(b"\0") else f"{len(header)} zero bytes"


def _describe_record(record: Record) -> str:
    if isinstance(record, EntryRecord):
        return f"entry {record.index} of term {record.term}, {len(record.command)} bytes"
    return str(record)
