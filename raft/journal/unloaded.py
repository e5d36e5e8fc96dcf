"""Leaves the oldest commands of a recovered log on disk if they do not fit the memory budget (O883).

A *command* is the payload of a log entry. The previous process may have had a larger budget, and so a larger log. An
unloaded command is read again when its entry is applied or sent, which blocks the event loop.

That ends soon after the start. The commands in memory already fill the *trailing log*, the applied entries that are
kept for lagging members. An unloaded entry is therefore trimmed once the store has made it durable. Its segment stays
until then.
"""

import os
import weakref
from collections import deque
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c

from raft.errors import CorruptionError
from stan_common.memory_budget import scaled
from store.files.system import open_file, read_at

from .frame import FRAME_ALIGNMENT
from .log import LogEntry
from .record import EntryRecord
from .replay import ReplayedLog
from .sealing import EntryCipher, decrypt_record

LOADED_MAX_BYTES: Final = scaled(128 * 1024 * 1024)
"""The total size of the newest commands, which recovery keeps in memory. It is above that of the trailing log."""

UNLOADED: Final = b"\x7e"
"""The content of an `UnloadedCommand`. No real command has this type, so one that is used by mistake is refused."""

_REGULAR: Final = b"\x00"
"""The type of the commands that may be unloaded. Raft itself reads the others, such as configurations, at any time."""


class StoredCommand(NamedTuple):
    """The location of a command in a segment. The size and the checksum are those of the stored bytes."""

    file: Path
    offset: int
    size: int
    checksum: int
    is_sealed: bool


class OpenSegment:
    """A segment that stays open while unloaded commands refer to it, in case another program deletes it (O920)."""

    def __init__(self, file: Path) -> None:
        self.descriptor = open_file(file, os.O_RDONLY)
        weakref.finalize(self, os.close, self.descriptor)


class UnloadedCommand(bytes):
    """A placeholder for a command that is only on disk. It has the command's length, which the log's bounds count."""

    stored: StoredCommand
    segment: OpenSegment
    cipher: EntryCipher | None
    length: int

    def __len__(self) -> int:
        return self.length


def load(entry: LogEntry) -> LogEntry:
    """Return the entry with its real command, which may block. Raises CorruptionError or OSError."""
    command, index, term = entry
    if not isinstance(command, UnloadedCommand):
        return entry

    file, offset, size, checksum, is_sealed = command.stored
    data = read_at(command.segment.descriptor, size, offset)
    if google_crc32c.value(data) != checksum:
        raise CorruptionError(file, offset, expected=f"entry {index}, as it was at the start", found="other bytes")
    record = decrypt_record(EntryRecord(index, term, data, is_sealed), command.cipher, file=file, offset=offset)
    assert isinstance(record, EntryRecord)
    return LogEntry(record.command, index, term)


@dataclass(slots=True)
class Unloader:
    """Replaces the oldest commands of a log that is being replayed, so that at most `bytes_max` of them are loaded."""

    cipher: EntryCipher | None
    bytes_max: int
    _loaded: deque[tuple[int, StoredCommand]] = field(default_factory=deque)
    """The commands that may be unloaded, by ascending index. The oldest ones may have been trimmed."""
    _bytes: int = 0
    """The total stored size of the commands in `_loaded`."""
    _segments: weakref.WeakValueDictionary[Path, OpenSegment] = field(default_factory=weakref.WeakValueDictionary)

    def added(self, log: ReplayedLog, record: EntryRecord, file: Path, end: int) -> None:
        """Count the entry that was just appended to `log`, and unload the oldest commands that exceed the limit.

        `record` is that entry as it is stored, which may be encrypted. It ends at offset `end` of `file`.
        """
        loaded = self._loaded
        size = len(record.command)
        while loaded and loaded[-1][0] >= record.index:  # a truncation or a reset has removed them
            _, removed = loaded.pop()
            self._bytes -= removed.size

        # A placeholder saves nothing on a small command. Also, only a small command can have had a flipped bit
        # corrected, which reading it again would not do.
        if size >= FRAME_ALIGNMENT and log.entries[-1].command[:1] == _REGULAR:
            checksum = google_crc32c.value(record.command)
            loaded.append((record.index, StoredCommand(file, end - size, size, checksum, record.is_sealed)))
            self._bytes += size

        while self._bytes > self.bytes_max:
            index, stored = loaded.popleft()
            self._bytes -= stored.size
            self._unload(log, index, stored)

    def _unload(self, log: ReplayedLog, index: int, stored: StoredCommand) -> None:
        """Replace the command of entry `index` with a placeholder that refers to `stored`."""
        position = index - log.start_index
        if position < 0:  # the entry has been trimmed
            return
        entry = log.entries[position]
        if entry.command[:1] != _REGULAR:  # a reset has replaced it
            return

        command = UnloadedCommand(UNLOADED)
        command.stored = stored
        command.cipher = self.cipher
        command.length = len(entry.command)
        command.segment = self._segments.get(stored.file) or OpenSegment(stored.file)
        self._segments[stored.file] = command.segment
        log.entries[position] = entry._replace(command=command)
