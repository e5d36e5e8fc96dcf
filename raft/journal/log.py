"""The in-memory Raft log. It serves as PySyncObj's journal, and produces the records that persist each change. Pure.

Rules:

- Between `begin_append` and `end_append`, only a real conflict truncates the log. PySyncObj deletes all entries from
  the start of an AppendEntries message onwards, and then adds the entries of the message. Taken literally, a delayed or
  duplicate message, even an empty heartbeat, would delete acknowledged entries. The deleted tail is therefore only
  detached. An added entry with the same index and term as a detached one is the same entry (Raft paper, section 5.3,
  Log Matching), and the detached entries are restored unless an added entry conflicts with them.
- Records accumulate until `take` returns them as a write group. Only one write group is in flight at a time, and `done`
  reports that it is on stable storage.

Invariants: indexes are consecutive. `durable_index` never exceeds the last index, so a truncation can lower it.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from raft.constants import ENTRY_MAX_BYTES
from raft.errors import InvariantError

from .record import (
    StateRecord,
    encode_entry_header,
    encode_reset,
    encode_trim,
    encode_truncate,
    encode_vote,
)


class LogEntry(NamedTuple):
    """An entry of the Raft log. The fields are in the order in which PySyncObj indexes them."""

    command: bytes
    """The entry's payload: one byte for the command type, followed by the content."""
    index: int  # type: ignore[assignment]  # hides tuple.index, which nothing calls on an entry
    term: int


BASE_COMMAND: Final = b"\x7f"
"""Command of the two placeholder entries that start a log after it has been reset to a snapshot.

Their real content is in the snapshot, so a placeholder must never be sent or applied.
"""

ENTRY_OVERHEAD_BYTES: Final = 138
"""Memory in bytes that an entry uses besides its command: the tuple, two integers and the bytes header (measured)."""

KEPT_ENTRIES_MIN: Final = 2
"""Minimum number of entries that a trim leaves. A log that was reset to a snapshot also starts with this many."""


@dataclass(slots=True, eq=False)
class WriteGroup:
    """A batch of journal records that are written and fsynced together."""

    parts: Sequence[bytes]
    """The encoded records. An entry takes two buffers: its header and its command."""
    record_bytes: int
    lsn: int
    """The count of records produced since startup (the log sequence number), up to and including this group."""
    before: StateRecord
    """The term, vote and index range before this group, which are written first if the group starts a segment."""
    first_index: int
    """The index of the oldest entry that is still needed once this group is on disk."""
    last_index: int
    is_reset: bool
    """Whether the records include a reset, which discards the log and makes all earlier journal files obsolete."""


class Log(list[LogEntry]):
    """The Raft log of one member. It is not thread-safe.

    The log is a list of the entries in memory, because it is indexed many times for each entry. Position 0 is the
    oldest entry. Only the methods defined here may change the list or the public attributes.
    """

    def __init__(self, entries: Sequence[LogEntry] = (), *, term: int = 0, voted_for: str | None = None) -> None:
        """Initialise the log with recovered state, all of which is durable. By default the log is empty."""
        super().__init__(LogEntry(*entry) for entry in entries)
        self.first_index = self[0].index if self else 1
        """Index of the oldest entry in memory, or 1 if the log is empty."""
        self.bytes_in_memory = _memory(self)
        """Estimated memory used by the log's entries, in bytes."""
        self.durable_index = self[-1].index if self else 0
        """Index of the last entry known to be on stable storage, or 0 if there is none."""
        self.lsn = 0
        """Log sequence number: the count of records produced since startup."""
        self.synced = 0
        """How many of the records produced since startup are on stable storage. It never exceeds their total, `lsn`."""
        self.in_flight: WriteGroup | None = None
        """The write group that `take` has returned and that is not `done` yet."""
        self._term = term
        self._voted_for = voted_for

        self._substitute = b""  # the command that replaces that of the next entry
        self._is_appending = False
        self._truncated_index: int | None = None  # lowest index truncated by the current append
        self._detached: list[LogEntry] = []  # the tail that the current append has detached
        self._restored_count = 0  # number of entries at the start of `_detached` that are back in the log

        self._pending: list[bytes] = []  # the encoded records of the next write group
        self._is_trimmed = False  # whether a trim has yet to be recorded
        self._is_reset = False  # whether the pending records include a reset
        self._taken_index = 0  # last index of the write group in flight that has not been truncated
        self._before = StateRecord(term, voted_for, self.first_index, self.durable_index + 1)
        """The state of the log before the pending records."""

    # PySyncObj's journal interface, which addresses entries by list position, not by index.

    def add(self, command: bytes, index: int, term: int) -> None:
        """Append one entry. `command` is referenced, not copied.

        Raises InvariantError if the index leaves a gap, the term decreases, or the entry is too large. Callers must
        validate entries from other nodes first.
        """
        if self._detached and self._restore_if_same(index, term):
            return
        if self._substitute:
            command = self._substitute
            self._substitute = b""

        if self:
            last = self[-1]
            if index != last.index + 1 or term < last.term:
                raise InvariantError(
                    f"cannot append entry {index} of term {term} after entry {last.index} of term {last.term}:"
                    " indexes must be consecutive, and terms must not decrease"
                )
        elif index != 1:
            raise InvariantError(f"cannot append entry {index} as the first entry of an empty log; allowed: 1")
        if len(command) > ENTRY_MAX_BYTES:
            raise InvariantError(f"entry {index} has {len(command)} bytes; allowed: at most {ENTRY_MAX_BYTES}")

        self.append(LogEntry(command, index, term))
        self.bytes_in_memory += len(command) + ENTRY_OVERHEAD_BYTES
        self._emit_entry(command, index, term)

    def substitute_next(self, command: bytes) -> None:
        """Give the next entry this command. A new leader replaces the no-op that PySyncObj is about to add."""
        self._substitute = command

    def deleteEntriesFrom(self, position: int) -> None:  # noqa: N802
        """Delete the entries from `position` onwards. Between `begin_append` and `end_append`, only detach them."""
        if not 1 <= position <= len(self):
            raise InvariantError(f"cannot truncate the log at list position {position}; allowed: 1 to {len(self)}")
        assert not self._detached
        tail = self[position:]
        del self[position:]
        if self._is_appending:
            self._detached = tail
            self._restored_count = 0
        elif tail:
            self._truncated(tail)

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803
        """Record the current term, and the candidate that this node voted for in it."""
        if term < self._term:
            raise InvariantError(f"cannot lower the current Raft term from {self._term} to {term}")
        if (term, votedForNodeId) != (self._term, self._voted_for):
            self._term = term
            self._voted_for = votedForNodeId
            self._emit(encode_vote(term, votedForNodeId))

    def getCurrentTerm(self) -> int:  # noqa: N802
        """Return the current term, which is 0 before the first election."""
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802
        """Return the candidate that this node voted for in the current term, or None."""
        return self._voted_for

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803
        """Do nothing, because the commit index is deliberately not persisted.

        The store records the applied index, and a recovered commit index beyond the end of the log would commit entries
        without a quorum.
        """

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        """Return 1 as the commit index at startup, which is always safe because entry 1 is identical in every log.

        The commit index is not persisted. Raft resumes from the store's last applied entry instead.
        """
        return 1

    def onOneSecondTimer(self) -> None:  # noqa: N802
        """Do nothing: records are written as soon as they are produced, so no periodic flush is needed."""

    # AppendEntries messages from the leader.

    def begin_append(self) -> None:
        """Start handling an AppendEntries message. The caller must always call `end_append` afterwards."""
        assert not self._is_appending
        self._is_appending = True
        self._truncated_index = None

    def end_append(self) -> int | None:
        """Finish handling an AppendEntries message, and restore the entries that PySyncObj deleted without a conflict.

        Return the index from which a conflict truncated the log, or None if there was no conflict.
        """
        assert self._is_appending
        self._is_appending = False
        if self._detached:
            self.extend(self._detached[self._restored_count :])
            self._detached = []
        return self._truncated_index

    def _restore_if_same(self, index: int, term: int) -> bool:
        """Restore the next detached entry if it has this index and term, and return whether it has.

        Otherwise the logs conflict: the remaining detached entries are dropped, which is recorded as a truncation.
        """
        held = self._detached[self._restored_count]
        if held.index == index and held.term == term:
            self.append(held)
            self._restored_count += 1
            if self._restored_count == len(self._detached):
                self._detached = []
            return True

        tail = self._detached[self._restored_count :]
        self._detached = []
        self._truncated(tail)
        return False

    def _truncated(self, tail: list[LogEntry]) -> None:
        """Record that the entries of `tail`, which have already left the list, are deleted for good."""
        index = tail[0].index
        self._truncated_index = index
        self.bytes_in_memory -= _memory(tail)
        self.durable_index = min(self.durable_index, index - 1)
        # The write in flight may hold deleted entries. Its completion must not count their replacements as durable.
        self._taken_index = min(self._taken_index, index - 1)
        self._emit(encode_truncate(index))

    # Snapshots and trimming.

    def reset(self, index: int, term: int, prev_term: int) -> None:
        """Discard all entries and continue after entry `index` of `term`, which is in the store or in a snapshot.

        `prev_term` is the term of the preceding entry. The log keeps placeholders for both entries.
        """
        assert not self._detached
        if index < 1 or not 0 <= prev_term <= term:
            raise InvariantError(
                f"cannot reset the log to entry {index} of term {term}, preceded by term {prev_term}:"
                " the index must be positive, and terms must not be negative or decrease"
            )

        self[:] = [LogEntry(BASE_COMMAND, index - 1, prev_term), LogEntry(BASE_COMMAND, index, term)]
        self.first_index = index - 1
        self.bytes_in_memory = _memory(self)

        # Nothing of the new log is durable until the reset is, even if the write in flight completes.
        self.durable_index = 0
        self._taken_index = 0
        self._is_reset = True
        self._is_trimmed = False
        self._emit(encode_reset(index, term, prev_term))

    def trim(self, index: int) -> None:
        """Discard the entries below `index`, but keep at least the last two.

        The trim is recorded with the next batch of journal records. It does not cause a write by itself.
        """
        assert not self._is_appending
        count = min(index - self.first_index, len(self) - KEPT_ENTRIES_MIN)
        if count > 0:
            self.bytes_in_memory -= _memory(self[:count])
            del self[:count]
            self.first_index += count
            self._is_trimmed = True

    def record_trim(self) -> None:
        """Queue the record of the latest trim now, so that old segments can be deleted even while the log is idle."""
        if self._is_trimmed:
            self._emit(encode_trim(self.first_index))
            self._is_trimmed = False

    # Durability.

    @property
    def is_dirty(self) -> bool:
        """Whether the log has changes that have not yet been passed to the journal writer by `take`."""
        return bool(self._pending)

    def take(self) -> WriteGroup | None:
        """Remove and return the unwritten records, or None if there are none. No other group may be in flight."""
        assert self.in_flight is None
        assert not self._is_appending
        if not self._pending:
            return None
        if self._is_trimmed:
            self.record_trim()

        parts = self._pending
        self._pending = []
        last_index = self[-1].index if self else 0
        group = WriteGroup(
            parts=parts,
            record_bytes=sum(map(len, parts)),
            lsn=self.lsn,
            before=self._before,
            first_index=self.first_index,
            last_index=last_index,
            is_reset=self._is_reset,
        )

        self._before = StateRecord(self._term, self._voted_for, self.first_index, last_index + 1)
        self.in_flight = group
        self._taken_index = last_index
        self._is_reset = False
        return group

    def done(self, group: WriteGroup) -> None:
        """Record that `group`, which `take` returned last, is on stable storage."""
        assert group is self.in_flight
        self.in_flight = None
        self.synced = group.lsn
        # `_taken_index` is lower than the group's last index if the log was truncated or reset during the write.
        self.durable_index = max(self.durable_index, self._taken_index)

    def _emit(self, record: bytes) -> None:
        self._pending.append(record)
        self.lsn += 1

    def _emit_entry(self, command: bytes, index: int, term: int) -> None:
        self._pending += (encode_entry_header(command, index, term), command)
        self.lsn += 1


class MemoryLog(Log):
    """The log of a node that has no journal. It produces no records, and each change counts as durable at once."""

    def _emit(self, record: bytes) -> None:  # noqa: ARG002
        self.lsn += 1
        self.synced = self.lsn
        self.durable_index = self[-1].index if self else 0

    def _emit_entry(self, command: bytes, index: int, term: int) -> None:  # noqa: ARG002
        self.lsn += 1
        self.synced = self.lsn
        self.durable_index = index


def _memory(entries: Sequence[LogEntry]) -> int:
    return sum([len(command) for command, _, _ in entries]) + ENTRY_OVERHEAD_BYTES * len(entries)
