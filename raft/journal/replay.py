"""Rebuilds a log by applying journal records in order. Pure.

A record that the log could not have produced in its current state is rejected, even if its checksum is valid.
"""

from dataclasses import dataclass, field
from typing import assert_never

from raft.errors import CorruptionError, RecoveryError

from .alignment import align_journal
from .log import BASE_COMMAND, Log, LogEntry
from .record import EntryRecord, Record, ResetRecord, StateRecord, TrimRecord, TruncateRecord, VoteRecord


@dataclass(slots=True)
class ReplayedLog:
    """The state of the log after the records that have been replayed so far.

    `entries` are consecutive and end just before `next_index`. They exclude the entries of segments that were trimmed
    away. `first_index` is the index of the oldest entry that is still needed.
    """

    entries: list[LogEntry] = field(default_factory=list)
    term: int = 0
    voted_for: str | None = None
    first_index: int = 1
    next_index: int = 1

    @property
    def start_index(self) -> int:
        """Index of the first element of `entries`, or `next_index` if the list is empty."""
        return self.next_index - len(self.entries)

    def to_log(self) -> Log:
        return Log(self.entries, term=self.term, voted_for=self.voted_for)

    def cut(self, index: int) -> None:
        """Delete the entries from `index` onwards, if there are any."""
        del self.entries[max(0, index - self.start_index) :]
        self.next_index = min(index, self.next_index)

    def begin(self, state: StateRecord) -> str | None:
        """Initialise the log from the state record of the oldest segment.

        Return None on success. If the record is invalid, return a description of what was expected.
        """
        if not 0 <= state.first_index <= state.next_index:
            return "a first index that does not exceed the next index"
        self.term = state.term
        self.voted_for = state.voted_for
        self.first_index = state.first_index
        self.next_index = state.next_index
        return None

    def apply(self, record: Record) -> str | None:
        """Apply `record` and return None. If the record is invalid here, return a description of what was expected."""
        match record:
            case EntryRecord():
                problem = self._append(record)
            case TruncateRecord():
                problem = self._truncate(record.index)
            case VoteRecord():
                problem = self._vote(record)
            case ResetRecord():
                problem = self._reset(record)
            case TrimRecord():
                problem = self._trim(record.index)
            case StateRecord():
                state = StateRecord(self.term, self.voted_for, self.first_index, self.next_index)
                problem = None if record == state else str(state)
            case _:
                assert_never(record)
        return problem

    def _append(self, entry: EntryRecord) -> str | None:
        if entry.index != self.next_index:
            return f"entry {self.next_index}"
        if self.entries and entry.term < self.entries[-1].term:
            return f"an entry of term {self.entries[-1].term} or later"
        self.entries.append(LogEntry(entry.command, entry.index, entry.term))
        self.next_index += 1
        return None

    def _truncate(self, index: int) -> str | None:
        if not self.first_index < index < self.next_index:
            return f"a truncation above entry {self.first_index} and below {self.next_index}"
        self.cut(index)
        return None

    def _vote(self, vote: VoteRecord) -> str | None:
        if vote.term < self.term:
            return f"a vote in term {self.term} or later"
        self.term = vote.term
        self.voted_for = vote.voted_for
        return None

    def _reset(self, reset: ResetRecord) -> str | None:
        if reset.index < 1 or reset.previous_term > reset.term:
            return "a reset to entry 1 or later, and terms that do not decrease"
        self.entries = [
            LogEntry(BASE_COMMAND, reset.index - 1, reset.previous_term),
            LogEntry(BASE_COMMAND, reset.index, reset.term),
        ]
        self.first_index = reset.index - 1
        self.next_index = reset.index + 1
        return None

    def _trim(self, index: int) -> str | None:
        if not self.first_index <= index < self.next_index:
            return f"a trim at entry {self.first_index} or above and below {self.next_index}"
        self.first_index = index
        del self.entries[: max(0, index - self.start_index)]
        return None


@dataclass(slots=True)
class Salvage:
    """Continues a replay after damage, to find the entries that a store lacks. An intact journal replays as usual."""

    incarnation: str
    """The incarnation that the store names, with which frames can be read even if the identity file is lost."""
    applied_index: int
    applied_term: int
    losses: list[str] = field(default_factory=list)
    """A description of everything that is left out."""
    stranded: list[LogEntry] = field(default_factory=list)
    """The intact entries that the store lacks, but that do not continue the log because an earlier one is lost."""
    _gap: CorruptionError | None = None
    """The damage after which no entry has been accepted yet."""
    _last_index: int = 0
    """The index of the last entry that was read after damage, whether it was accepted or not."""

    def skip(self, error: CorruptionError, *, is_gap: bool) -> None:
        """Add damage to `losses`, unless it continues a gap in the same file.

        `is_gap` means that records are missing at the current position of the replay.
        """
        if self._gap is None or self._gap.file != error.file:
            self.losses.append(f"dropped unreadable journal data: {error}")
            self._gap = error if is_gap else None

    def apply(self, log: ReplayedLog, record: Record) -> None:
        """Apply a record that follows damage, and so may not fit the log."""
        if isinstance(record, EntryRecord | TruncateRecord):
            # Either record supersedes the entries from its index onwards.
            while self.stranded and self.stranded[-1].index >= record.index:
                self.stranded.pop()

        match record:
            case EntryRecord():
                self._apply_entry(log, record)
            case TruncateRecord():
                self._last_index = record.index - 1
                log.cut(record.index)
            case ResetRecord():
                self._gap = None
                self._last_index = 0
                self.stranded = []
                log.apply(record)
            case VoteRecord() | StateRecord():
                log.term = max(log.term, record.term)
            case _:
                pass  # a trim can be ignored: surplus old entries do no harm

    def _apply_entry(self, log: ReplayedLog, record: EntryRecord) -> None:
        """Append the entry to `log`, restart `log` with it, or add it to `stranded` if an entry before it is lost."""
        self._last_index = record.index
        log.cut(record.index)

        # The lost records may have replaced earlier entries, unless the same leader wrote those and this one.
        has_same_leader = bool(log.entries) and log.entries[-1].term == record.term
        continues_log = record.index == log.next_index and (self._gap is None or has_same_leader)
        if not continues_log:
            continues_store = record.index == self.applied_index + 1 and record.term >= self.applied_term
            if record.index > self.applied_index and not continues_store:
                self.stranded.append(LogEntry(record.command, record.index, record.term))
                return
            # The store has all earlier entries, so the log can start here.
            log.entries = []
            log.next_index = record.index

        self._gap = None
        log.apply(record)

    def unapplied(self, replayed: ReplayedLog) -> list[LogEntry]:
        """Return the entries that a restart would apply to the store, and add those that it could not to `losses`."""
        log = replayed.to_log()
        try:
            align_journal(log, self.applied_index, self.applied_term, can_fetch=False, is_quiet=True)
            entries = [entry for entry in log if entry.index > self.applied_index]
        except RecoveryError:  # entries are missing between the store and the log
            entries = []
            self._last_index = max(self._last_index, log[-1].index)

        last = self.applied_index + len(entries)
        if self._last_index > last:
            self.losses.append(
                f"dropped entries {last + 1} to {self._last_index} of the journal: the first is unreadable, and the"
                " others depend on it"
            )
        elif self._gap is not None:
            self.losses.append(
                f"dropped the end of the journal, which is unreadable from byte {self._gap.offset} of {self._gap.file}:"
                f" any entries after {last} are lost"
            )
        return entries
