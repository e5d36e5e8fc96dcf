"""Checks one mirror or source by what clients observed. Pure, and independent of the server's code.

The *origin* is the side that is published to: a mirror's channel, or a source's stream. The *copy* is the other side.
Messages are identified by the increasing numbers that their only publisher gives them.

Every message that the origin acknowledged must reach the copy once and in order. It is excused only if a fault removed
it from the origin or it is too large, and then its loss must be reported, unless the fault left no trace of it. A clean
status and a successful `verify` are *claims* that this is already so, and are judged as of the time of the answer.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from tests.support.checkers.history import Violation
from tests.support.checkers.ledger import Ledger, Numbers, duplicated

PLACEHOLDER: Final = 0
"""The number of a placeholder for a lost message."""

FOREIGN: Final = -1
"""The number of an entry whose payload was never published."""

JETSTREAM: Final = "jetstream"
"""The rule that is violated when JetStream itself loses or changes a message."""


class Excuse(Enum):
    """What the server must do about a message that it cannot copy."""

    REPORT = auto()
    """The message's stream sequence must be in the status and in the log."""
    WARNING = auto()
    """The message's channel was deleted, so the status cannot list it. The log must name it."""
    NOTHING = auto()
    """Nothing is required, because the message vanished together with the evidence that it existed."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A stored message. All times in this module are Unix nanoseconds on the same clock."""

    sequence: int
    number: int
    stored_ns: int


@dataclass(frozen=True, slots=True)
class Reading:
    """The contents of a channel or stream. If it is empty, `first` is above `last`."""

    first: int
    last: int
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class Claim:
    """A claim that the copy is complete: a clean status or, if `verified` is set, a successful `verify`."""

    asked_ns: int
    answered_ns: int
    lost: frozenset[int] = frozenset()
    """The stream sequences that the status lists as lost."""
    offset: int = 0
    verified: range | None = None
    """The channel sequences at which `verify` found both sides equal."""


@dataclass(frozen=True, slots=True)
class Log:
    """What the server has logged about one mirror or source."""

    lost: Collection[int] = ()
    """The stream sequences of lost messages."""
    abandoned: Collection[int] = ()
    """The channel sequences that were not yet mirrored when the channel was deleted."""
    is_cut: bool = False
    """Whether the server was killed, perhaps just before it would have written a line."""


@dataclass(slots=True)
class Checker:
    """The history of one mirror or source. The methods record observations in the order in which they were made."""

    channel: str
    is_mirror: bool
    violations: list[Violation] = field(default_factory=list)
    acknowledged: set[int] = field(default_factory=set)
    lost: set[int] = field(default_factory=set)
    """The messages whose loss is permitted, and was reported if it had to be."""
    _due_ns: dict[int, int] = field(default_factory=dict)
    """The time at which each message was first known to be in the origin, by an ack or a reading."""
    _sequences: dict[int, int] = field(default_factory=dict)
    """The sequence of each message in the origin."""
    _in_origin: set[int] = field(default_factory=set)
    _excuses: dict[int, Excuse] = field(default_factory=dict)
    _offsets: set[int] = field(default_factory=lambda: {0})
    _copied: dict[int, Entry] = field(default_factory=dict)
    """Every entry that was ever read from the current copy, by sequence."""
    _in_copy: set[int] = field(default_factory=set)
    _copy_last: int = 0
    _earlier: list[Entry] = field(default_factory=list)
    """The entries of a source's deleted channels, which must not arrive again."""
    _cleared: set[int] = field(default_factory=set)
    """The messages that arrived, and that a fault then removed from the copy."""
    _holes: set[int] = field(default_factory=set)
    """The cleared messages that left a gap. A mirror reports those as lost, because a crash can leave the same gap."""
    _unseen: int = 0
    """The number of entries that arrived and were removed between two readings of the copy."""

    def acknowledge(self, number: int, at_ns: int, sequence: int | None = None) -> None:
        """Record the ack of a publish. Only JetStream's acks have a sequence."""
        self.acknowledged.add(number)
        self._due_ns.setdefault(number, at_ns)
        if sequence is not None:
            self._sequences[number] = sequence

    def allow_loss(self, number: int) -> None:
        """Record that a message may be too large to be copied."""
        self._excuses[number] = Excuse.REPORT

    def read_origin(self, reading: Reading, at_ns: int, excuse: Excuse | None = None) -> None:
        """Record the origin's contents, read while nothing was published.

        `excuse` is set if a fault removed messages.
        """
        previous, self._in_origin = self._in_origin, {entry.number for entry in reading.entries}
        for entry in reading.entries:
            self._due_ns.setdefault(entry.number, at_ns)
            self._sequences[entry.number] = entry.sequence
        gone = (previous | (self._due_ns.keys() - self._excuses.keys())) - self._in_origin
        if excuse is None:
            self._flag("channel" if self.is_mirror else JETSTREAM, "vanished from the origin", gone)
        else:
            self._excuses.update(dict.fromkeys(gone, excuse))

    def read_copy(self, reading: Reading, *, is_damaged: bool = False) -> None:
        """Record a reading of the copy. `is_damaged` is set if a fault may have removed entries since the last one."""
        now = {entry.sequence: entry for entry in reading.entries}
        changed = [one for one in now if one in self._copied and self._copied[one].number != now[one].number]
        self._flag(JETSTREAM if self.is_mirror else "channel", "are sequences whose message changed", changed)
        gone = {entry.number for entry in self._copied.values() if entry.sequence not in now} - {PLACEHOLDER}
        if is_damaged:
            self._cleared |= gone
            self._holes |= gone & {one.number for one in self._copied.values() if one.sequence >= reading.first}
            self._unseen += max(reading.first - 1 - self._copy_last, 0)
        else:
            self._flag("removed", "vanished from the copy", gone - self._cleared)
        self._copied |= now
        self._in_copy, self._copy_last = {entry.number for entry in reading.entries}, reading.last

    def delete_copy(self) -> None:
        """Record that the copy was deleted. A mirror must write again what its channel has, and a source must not."""
        numbers = {entry.number for entry in self._copied.values()}
        self._cleared |= numbers - self._in_origin if self.is_mirror else numbers
        if not self.is_mirror:
            self._earlier = self._arrivals()
        self.roll_back_copy()

    def roll_back_copy(self) -> None:
        """Record that a mirror's stream was rolled back, so that the messages it lacks must be copied again."""
        self._copied, self._copy_last = {}, 0

    def judge(self, claims: Sequence[Claim], log: Log) -> None:
        """Check the claims that were made between the last fault and the last reading of the copy.

        The last claim must be a status. `log` covers the time since the last call.
        """
        self._offsets |= {claim.offset for claim in claims}
        arrivals = [entry for entry in self._arrivals() if entry.number != PLACEHOLDER]
        stored_ns = {entry.number: entry.stored_ns for entry in arrivals}
        due = {number for number, at_ns in self._due_ns.items() if at_ns < claims[-1].asked_ns}
        # Only acknowledged messages have an order, because a publish that timed out may be stored after later ones.
        ledger = Ledger(dict.fromkeys(sorted(self.acknowledged)), due)
        numbers = [entry.number for entry in arrivals if entry.number > 0]
        self._flag("foreign", "are sequences with a wrong payload", (e.sequence for e in arrivals if e.number < 0))
        if not self._flag("duplicate", "arrived more than once", duplicated(numbers)):
            self._flag("order", "arrived after a later message", ledger.reordered(numbers))
        reported = self._judge_missing(ledger.lost(set(stored_ns)), claims[-1].lost, log)
        for claim in claims:
            late = {number for number, at_ns in stored_ns.items() if at_ns > claim.answered_ns}
            if claim.verified is not None:
                absent = self._in_origin - (self._in_copy - late)
                wrong = [number for number in absent if self._sequences[number] in claim.verified]
                self._flag("verify", "were not in the stream when verify passed", wrong)
                continue
            unlisted = {one for one in reported if not self._is_among(one, claim.lost)}
            wrong = [one for one in late | unlisted if self._due_ns.get(one, claim.asked_ns) < claim.asked_ns]
            if self._flag("status", "were neither copied nor listed as lost when the status was clean", wrong):
                break
        offset = claims[-1].offset
        intact = self._in_origin - self._excuses.keys() - (self._holes if self.is_mirror else set())
        wrong = [number for number in intact if self._sequences[number] + offset in log.lost]
        self._flag("false-report", "were logged as lost, but the origin has them", wrong)

    def _judge_missing(self, absent: set[int], listed: Collection[int], log: Log) -> set[int]:
        """Account for the messages that are not in the copy, and return those that were newly reported as lost."""
        missing = absent - self._cleared - self.lost
        reported = set()
        for number in missing & self._excuses.keys():
            excuse = self._excuses[number]
            is_warned = excuse is Excuse.WARNING and (log.is_cut or self._sequences[number] in log.abandoned)
            if excuse is Excuse.NOTHING or is_warned:
                self.lost.add(number)
            elif self._is_among(number, listed) and (log.is_cut or self._is_among(number, log.lost)):
                reported.add(number)
        self.lost |= reported
        missing -= self.lost
        if len(missing) <= self._unseen:
            self._cleared |= missing
        else:
            self._flag("missing", "never arrived", missing - self._excuses.keys())
            self._flag("unreported", "were lost without a report of their sequences", missing & self._excuses.keys())
        self._unseen = 0
        return reported

    def _arrivals(self) -> list[Entry]:
        return [*self._earlier, *(self._copied[sequence] for sequence in sorted(self._copied))]

    def _is_among(self, number: int, stream_sequences: Collection[int]) -> bool:
        sequence = self._sequences.get(number)
        return sequence is not None and any(sequence + offset in stream_sequences for offset in self._offsets)

    def _flag(self, rule: str, text: str, numbers: Iterable[int]) -> bool:
        """Record a violation if there are any `numbers`, and return whether there are."""
        found = Numbers(range(number, number + 1) for number in numbers)
        if found:
            self.violations.append(Violation(rule, self.channel, f"{found} {text}"))
        return bool(found)
