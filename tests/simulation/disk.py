"""A simulated disk: the journal as a crash would leave it, and the writer that appends groups of records to it.

The disk image is maintained by decoding and replaying the log's output, so every run exercises the real record format
and replay. Frames make a group of records atomic: a crash either loses or keeps the whole group that is being written.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Final

from raft.journal.log import BASE_COMMAND, Log, LogEntry, WriteGroup
from raft.journal.record import decode_records
from raft.journal.replay import ReplayedLog
from raft.journal.writer import Done, WriteTotals
from tests.support.clocks.moved_loop import Call

from .clock import ProcessLoop, VirtualTime
from .violation import ViolationError

_FILE: Final = Path("simulated")


def first_known_index(entries: Sequence[LogEntry]) -> int:
    """Return the index of the first entry with a valid term, which skips the first placeholder of a reset log."""
    return entries[0][1] + (len(entries) > 1 and entries[1][0] == BASE_COMMAND)


@dataclass(slots=True)
class JournalImage:
    """The contents of one journal on stable storage."""

    log: ReplayedLog = field(default_factory=ReplayedLog)

    def write(self, group: WriteGroup) -> None:
        content = b"".join(group.parts)
        problem = self.log.apply(group.before)
        if problem is not None:
            raise ViolationError("journal", f"a file would begin with {group.before}; right is {problem}")
        for record in decode_records(content, len(content), file=_FILE, offset=0):
            problem = self.log.apply(record)
            if problem is not None:
                raise ViolationError("journal", f"record {type(record).__name__} does not fit; right is {problem}")

    def recovered(self) -> Log:
        """Return the log that a process would recover from this journal."""
        return Log(self.log.entries, term=self.log.term, voted_for=self.log.voted_for)

    def has(self, index: int, term: int) -> bool:
        """Whether this journal has the entry, or has trimmed it after it was applied."""
        log = self.log
        if index >= log.next_index:
            return False
        return index < first_known_index(log.entries) or log.entries[index - log.start_index][2] == term


@dataclass(slots=True)
class DiskSpeed:
    """How long the journal writes of one host take."""

    base_s: float
    slow_s: float = 0.0
    """The maximum random addition to the duration of a write."""

    def delay(self, random: Random) -> float:
        return self.base_s * random.uniform(0.3, 2.0) + self.slow_s * random.random()


class SimulatedWriter:
    """A `JournalWriter` that makes each write group durable after a random delay."""

    def __init__(
        self,
        image: JournalImage,
        *,
        time: VirtualTime,
        loop: ProcessLoop,
        speed: DiskSpeed,
        random: Random,
        tripwire: Callable[[str], None],
    ) -> None:
        self._image = image
        self._time = time
        self._loop = loop
        self._speed = speed
        self._random = random
        self._tripwire = tripwire
        self._under_way: tuple[WriteGroup, Call] | None = None

    def totals(self) -> WriteTotals:
        return WriteTotals()

    def disk_bytes(self) -> int:
        return 0

    def submit(self, group: WriteGroup, done: Done) -> None:
        """Write `group`, then call `done`."""
        if self._loop.is_dead:
            return
        if self._under_way is not None:
            raise ViolationError("journal", "a group was submitted before the one before it was done")
        delay_s = self._speed.delay(self._random)
        self._under_way = (group, self._time.later(delay_s, self._written, group, done))

    def shrink(self) -> None:
        """Do nothing, because there are no files to delete."""

    def crash(self) -> None:
        """Simulate a crash: the write in progress is either lost or just completed."""
        if self._random.random() < 0.5:
            self.close()
        elif self._under_way is not None:
            self._under_way[1].cancel()

    def close(self) -> None:
        """Simulate an orderly exit: the write in progress is completed."""
        if self._under_way is not None:
            group, call = self._under_way
            call.cancel()
            self._under_way = None
            self._image.write(group)

    def _written(self, group: WriteGroup, done: Callable[[WriteGroup], object]) -> None:
        self._under_way = None
        self._image.write(group)
        self._loop.call_soon(done, group)
        self._tripwire("written")
