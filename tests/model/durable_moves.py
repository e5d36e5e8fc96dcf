"""A model of moving a durable to JetStream and back, which must never skip a message silently.

A run is a random order of events on one channel, one durable, one stream and one consumer. At its end, the side that is
in use processes all that it can: the consumer if the durable is marked, and otherwise the durable. Every message must
then be processed or *excused*, unless the command that would recreate a missing consumer refuses. A message is excused
only by an option, by a configured limit on the side that is in use, or by a loss that the server reports.

Commands are generators, and other events can happen at each `yield`. Changes pass through a log, so the leader decides
on a state that lacks its latest proposals. A source copies at once, and a channel that has one is not restored.

The model shares no code with the server. It checks the rules, and omits holes in a stream, inactivity, `keep_for` and
the server's purges.
"""

import random
import sys
from collections.abc import Callable, Iterable, Iterator
from copy import deepcopy
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import NamedTuple

STEPS = 60


class Flaw(Enum):
    """A plausible rule that skips messages."""

    TRUSTS_MARKED_SEQUENCE = "a consumer is recreated at the mark's sequence, although the stream has reused it"
    UNFINISHED_CONSUMER_COUNTS = "a repeated move accepts a consumer that an interrupted one left unfinished"
    NO_SECOND_CHECK = "a move does not check the stream again after it has created the consumer"
    ADOPTS_WITHOUT_COMPARING = "an unchanged position is enough to adopt a consumer"
    BACK_USES_MARKED_OFFSET = "--back translates the ack floor with the offset of the time of the move"
    BACK_IS_UNCONDITIONAL = "--back clears the mark although the channel has removed more since the check"
    RELEASES_COPIED_JOBS = "a work queue releases a job as soon as the stream has it"
    RELEASES_LOST_JOBS = "a work queue releases a job for which the stream has only a placeholder"
    RESET_CLEARS_MARK = "a reset clears the mark without the check of --back"
    RESUME_CLEARS_MARK = "a client can resume a moved durable, which clears its mark"
    RECIPIENT_DROPS_MARK = "a channel moves to a cluster group that does not know marks"


class MoveMark(NamedTuple):
    stream_seq: int
    """The stream sequence at which the consumer starts."""
    offset: int
    """A message's stream sequence minus its channel sequence, at the time of the move."""
    time: int
    """JetStream's clock at the comparison."""
    accepted_to: int
    """The last channel sequence whose absence from the stream the operator has accepted, or 0."""


class Copy(NamedTuple):
    """A message in the stream. A placeholder only takes the sequence of a message that the mirror has lost."""

    message: int
    time: int
    channel_seq: int = 0
    """The header Stan-Sequence, or 0 if an application has published the message to the stream."""
    is_placeholder: bool = False


@dataclass
class Log[Entry]:
    """A channel or a stream. `entries` includes those before `first`, which are removed."""

    entries: list[Entry] = field(default_factory=list)
    first: int = 1

    @property
    def last(self) -> int:
        return len(self.entries)

    def at(self, seq: int) -> Entry:
        return self.entries[seq - 1]

    def stored(self) -> range:
        return range(self.first, self.last + 1)


@dataclass
class Durable:
    acked: set[int] = field(default_factory=set)
    is_online: bool = False
    uses: int = 0
    """Stands for the ID and the time of the last close, which a resume, a reset or a channel move changes."""
    mark: MoveMark | None = None


@dataclass
class Consumer:
    start: int
    position: frozenset[int]
    """The stream sequences that the durable had acknowledged, as the metadata records them."""
    acked: set[int]
    is_finished: bool = False


class RefusedError(Exception):
    """A command exits with an error."""


def first_gap(acked: set[int], seq: int) -> int:
    """Return the first sequence from `seq` on that is not acknowledged."""
    while seq in acked:
        seq += 1
    return seq


class World:
    """The state of one run. Each event is a method, and a message is a number that is unique in the run."""

    def __init__(self, seed: int, flaw: Flaw | None) -> None:
        self.random = random.Random(seed)
        self.flaw = flaw
        self.is_work_queue = self.random.random() < 0.5
        self.channel = Log[int]()
        self.stream = Log[Copy]()
        self.durable = Durable()
        self.consumer: Consumer | None = None
        self.has_source = False
        self.offset = 0
        self.offset_start = 1
        """From the channel sequence `offset_start` on, a message's stream sequence is higher by `offset`."""
        self.on_disk = 0
        """The last stream sequence that survives a power failure."""
        self.proposals: list[Callable[[], None]] = []
        """The log entries that the leader has proposed, and has not applied yet."""
        self.command: Iterator[None] | None = None
        """The rest of the command that is running."""
        self.is_being_marked = False
        self.backup: tuple[Log[int], Durable] | None = None
        self.clock = 0
        self.trace: list[str] = []

        # Only the invariant reads these.
        self.published: set[int] = set()
        self.processed: set[int] = set()
        self.excused: set[int] = set()
        self.removed_by_limits: set[int] = set()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def needed(self) -> list[int]:
        """Return the stored channel sequences that the durable has not acknowledged."""
        return [seq for seq in self.channel.stored() if seq not in self.durable.acked]

    def removed_unacked(self) -> list[int]:
        return [seq for seq in range(1, self.channel.first) if seq not in self.durable.acked]

    def excuse(self, channel_seqs: Iterable[int]) -> None:
        self.excused.update(map(self.channel.at, channel_seqs))

    def has_copy(self, seq: int) -> bool:
        if seq + self.offset not in self.stream.stored():
            return False
        copy = self.stream.at(seq + self.offset)
        return copy.message == self.channel.at(seq) and not copy.is_placeholder

    def consumer_next(self) -> int:
        """Return the consumer's ack floor plus one. JetStream moves it past the messages that the stream removes."""
        return first_gap(self.consumer.acked, max(self.consumer.start, self.stream.first))

    # ---- the rules of a move

    def move(self, *, accept_loss=False, adopt=False, replace_consumer=False) -> Iterator[None]:
        if self.durable.is_online:
            raise RefusedError
        if self.durable.mark is not None:
            yield from self.repeat_move(accept_loss=accept_loss)
            return

        uses = self.durable.uses
        self.catch_up()
        offset = self.offset
        time = self.clock
        start = first_gap(self.durable.acked, self.channel.first) + offset
        position = frozenset(seq + offset for seq in self.durable.acked)

        existing = self.consumer if self.consumer and self.consumer.is_finished and not replace_consumer else None
        if existing and existing.position != position and not adopt:
            raise RefusedError

        # The stream must have every message that the durable needs, even if the consumer is adopted.
        is_trusted = existing is not None and self.flaw is Flaw.ADOPTS_WITHOUT_COMPARING
        missing = [] if is_trusted else [seq for seq in self.needed() if not self.has_copy(seq)]
        if missing and not accept_loss:
            raise RefusedError
        self.excuse(missing)
        if start > self.stream.last + 1:  # a consumer beyond the stream's end would skip the next messages
            raise RefusedError
        if existing and adopt:  # the operator vouches for what this consumer has passed
            self.excuse(seq for seq in self.needed() if self.is_passed(seq + offset))
        yield

        if existing is None:
            yield from self.create_consumer(start, position)
        if not (is_trusted or self.flaw is Flaw.NO_SECOND_CHECK):
            self.check_reach(start, position, existing, accept_loss=accept_loss)
        mark = MoveMark(start, offset, time, max(missing, default=0))
        self.is_being_marked = True
        self.proposals.append(lambda: self.apply_mark(mark, uses))

    def is_passed(self, stream_seq: int) -> bool:
        return stream_seq < self.consumer.start or stream_seq in self.consumer.acked

    def check_reach(self, start: int, acked: frozenset[int], before: Consumer | None, *, accept_loss: bool) -> None:
        """Refuse if the stream no longer reaches back to `start`, and remove a consumer that this move has created."""
        dropped = [seq for seq in range(start, self.stream.first) if seq not in acked]
        if dropped and not accept_loss:
            self.consumer = before
            raise RefusedError
        self.excused.update(self.stream.at(seq).message for seq in dropped if seq > 0)

    def create_consumer(self, start: int, position: frozenset[int]) -> Iterator[None]:
        consumer = self.consumer = Consumer(start, position, set(position))
        yield
        consumer.is_finished = True

    def apply_mark(self, mark: MoveMark, uses: int) -> None:
        self.is_being_marked = False
        if self.durable.uses == uses and not self.durable.is_online:
            self.durable.mark = mark

    def repeat_move(self, *, accept_loss: bool) -> Iterator[None]:
        if not self.has_consumer():
            yield from self.recreate_consumer(self.durable.mark, accept_loss=accept_loss)

    def has_consumer(self) -> bool:
        return self.consumer is not None and (self.consumer.is_finished or self.flaw is Flaw.UNFINISHED_CONSUMER_COUNTS)

    def recreate_consumer(self, mark: MoveMark, *, accept_loss: bool) -> Iterator[None]:
        self.catch_up()
        end = self.stream.last + 1
        if self.flaw is Flaw.TRUSTS_MARKED_SEQUENCE:
            reused = sys.maxsize
        else:
            reused = next((seq for seq in range(1, end) if not self.is_unchanged(seq, mark)), end)

        # JetStream reuses sequences after it has lost its tail, and the mark says nothing about the new messages.
        start = min(mark.stream_seq, reused)
        acked = frozenset(seq + mark.offset for seq in self.durable.acked if seq + mark.offset < reused)
        yield from self.create_consumer(start, acked)
        self.check_reach(start, acked, None, accept_loss=accept_loss)

    def is_unchanged(self, seq: int, mark: MoveMark) -> bool:
        """Return whether a stream sequence still means the message that it meant at the move."""
        copy = self.stream.at(seq)
        return copy.time <= mark.time or (copy.channel_seq > 0 and seq - copy.channel_seq == mark.offset)

    def move_back(self, *, force: bool) -> Iterator[None]:
        mark = self.durable.mark
        uses = self.durable.uses
        if mark is None:
            return
        first_seq_max = first_gap(self.durable.acked, 1)
        if self.has_consumer():
            first_seq_max = max(first_seq_max, self.finished_by_consumer(mark) + 1)
        if self.channel.first > first_seq_max and not force:
            raise RefusedError
        yield

        def apply() -> None:
            is_outdated = self.channel.first > first_seq_max and self.flaw is not Flaw.BACK_IS_UNCONDITIONAL
            if self.durable.uses == uses and (force or not is_outdated):
                self.excuse(self.removed_unacked() if force else ())
                self.durable.mark = None

        self.proposals.append(apply)
        yield
        if self.durable.mark is None and not force:
            self.consumer = None

    def finished_by_consumer(self, mark: MoveMark) -> int:
        """Return a channel sequence up to which the consumer has passed every message, or 0."""
        floor = self.consumer_next() - 1
        if self.flaw is Flaw.BACK_USES_MARKED_OFFSET:
            return floor - mark.offset

        # A restore changes the offset. The larger one gives the lower sequence, which can only repeat messages.
        seq = floor - max(mark.offset, self.offset)
        return seq if seq >= self.offset_start - 1 else 0

    # ---- the rules of a work queue

    def finished_to(self) -> int:
        """Return the sequence up to which the durable counts as having finished every job."""
        mark = self.durable.mark
        floor = first_gap(self.durable.acked, self.channel.first) - 1
        if mark is None or not self.has_consumer():
            return floor

        safe = min(self.finished_by_consumer(mark), self.channel.last)
        if self.flaw is Flaw.RELEASES_COPIED_JOBS:
            safe = self.stream.last - self.offset
        if self.flaw is not Flaw.RELEASES_LOST_JOBS:
            for copy in self.stream.entries:
                if copy.is_placeholder and copy.channel_seq > max(floor, mark.accepted_to):
                    safe = min(safe, copy.channel_seq - 1)
        return max(floor, safe)

    def release_jobs(self) -> None:
        if self.is_work_queue:
            first = self.finished_to() + 1
            self.proposals.append(lambda: self.remove_before(first))

    def remove_before(self, first: int) -> None:
        self.channel.first = max(self.channel.first, first)

    # ---- clients

    def publish(self) -> None:
        message = len(self.published) + 1
        self.published.add(message)
        self.channel.entries.append(message)
        if self.has_source:
            self.stream.entries.append(Copy(message, self.clock))

    def resume(self) -> None:
        if (self.durable.mark or self.is_being_marked) and self.flaw is not Flaw.RESUME_CLEARS_MARK:
            return

        def apply() -> None:
            self.durable = replace(self.durable, is_online=True, uses=self.durable.uses + 1, mark=None)

        self.proposals.append(apply)

    def close(self) -> None:
        self.durable.is_online = False

    def durable_acks(self) -> None:
        if self.durable.is_online and (needed := self.needed()):
            seq = self.random.choice(needed[:2])
            self.durable.acked.add(seq)
            self.processed.add(self.channel.at(seq))

    def deliverable(self) -> list[int]:
        if self.consumer is None or not self.consumer.is_finished:
            return []
        return [seq for seq in self.stream.stored() if not self.is_passed(seq)]

    def consumer_acks(self) -> None:
        if deliverable := self.deliverable():
            seq = self.random.choice(deliverable[:2])
            self.consumer.acked.add(seq)
            if not self.stream.at(seq).is_placeholder:
                self.processed.add(self.stream.at(seq).message)

    # ---- the mirror and JetStream

    def mirror(self, *, is_too_large: bool = False) -> None:
        seq = self.stream.last + 1 - self.offset
        if self.has_source or seq > self.channel.last:
            return
        message = self.channel.at(seq)
        is_removed = seq < self.channel.first
        self.stream.entries.append(Copy(message, self.clock, seq, is_too_large or is_removed))

        # The mirror reports the loss. That is no excuse for a work queue, which must have kept the job.
        is_reported = message in self.removed_by_limits or (is_too_large and not self.is_work_queue)
        is_reported |= self.durable.mark is not None and seq <= self.durable.mark.accepted_to
        if (is_too_large or is_removed) and is_reported and (self.durable.mark or self.is_being_marked):
            self.excused.add(message)

    def mirror_large_message(self) -> None:
        self.mirror(is_too_large=True)

    def catch_up(self) -> None:
        while not self.has_source and self.stream.last - self.offset < self.channel.last:
            self.mirror()

    def find_offset(self) -> None:
        """Resume after the last message that the channel and the stream have in common."""
        common = self.channel.last
        if not self.has_source:
            copied = {copy.message for copy in self.stream.entries}
            common = max((seq for seq, one in enumerate(self.channel.entries, 1) if one in copied), default=0)
        if self.stream.last - common != self.offset:
            self.offset = self.stream.last - common
            self.offset_start = common + 1

    def sync(self) -> None:
        self.on_disk = self.stream.last

    def stream_limit(self) -> None:
        if self.stream.first <= self.on_disk:
            is_in_use = (self.durable.mark or self.is_being_marked) and self.consumer and self.consumer.is_finished
            if is_in_use:
                self.excused.add(self.stream.at(self.stream.first).message)
            self.stream.first += 1

    def power_failure(self) -> None:
        self.change_leader()
        last = self.random.randint(self.on_disk, self.stream.last)
        if self.has_source:  # JetStream has lost what it acknowledged to its own publishers
            self.excused.update(copy.message for copy in self.stream.entries[last:] if self.durable.mark)
        del self.stream.entries[last:]
        if self.chance(0.6):
            self.consumer = None
        elif self.consumer:  # nats-server moves a consumer back to the end of its stream
            self.consumer.start = min(self.consumer.start, last + 1)
            self.consumer.acked = {seq for seq in self.consumer.acked if seq <= last}
        self.find_offset()

    # ---- the operator and the cluster

    def channel_limit(self) -> None:
        """Remove the oldest message because of a limit or a purge."""
        if self.channel.stored():
            self.removed_by_limits.add(self.channel.at(self.channel.first))
            if self.durable.mark is None or not self.has_copy(self.channel.first):
                self.excuse([self.channel.first])
            self.channel.first += 1

    def reset(self) -> None:
        is_protected = self.durable.mark is not None and self.flaw is not Flaw.RESET_CLEARS_MARK
        if self.proposals or self.durable.is_online or is_protected:
            return
        to = self.random.randint(self.channel.first, self.channel.last + 1)
        self.excuse(range(self.channel.first, to))
        self.durable = Durable(set(range(1, to)), uses=self.durable.uses + 1)

    def switch_to_source(self) -> None:
        if all(map(self.has_copy, self.needed())) and self.stream.last - self.offset == self.channel.last:
            self.sync()
            self.has_source = True

    def start_move(self) -> None:
        options = {name: self.chance(0.15) for name in ("accept_loss", "adopt", "replace_consumer")}
        self.start(self.move(**options), options)

    def start_move_back(self) -> None:
        force = self.chance(0.15)
        self.start(self.move_back(force=force), {"force": force})

    def start(self, command: Iterator[None], options: dict[str, bool]) -> None:
        if self.command is None and not self.proposals:
            self.trace[-1] += "".join(f" --{name}" for name, is_given in options.items() if is_given)
            self.command = command
            self.continue_command()

    def continue_command(self) -> None:
        if self.command is not None:
            try:
                next(self.command)
            except StopIteration, RefusedError:
                self.command = None

    def apply_entry(self) -> None:
        if self.proposals:
            self.proposals.pop(0)()

    def change_leader(self) -> None:
        for proposal in self.proposals[: self.random.randint(0, len(self.proposals))]:
            proposal()
        self.proposals.clear()
        self.command = None
        self.is_being_marked = False

    def move_channel(self) -> None:
        self.change_leader()
        self.durable.uses += 1
        if self.flaw is Flaw.RECIPIENT_DROPS_MARK:
            self.durable.mark = None

    def back_up(self) -> None:
        self.backup = deepcopy((self.channel, self.durable))

    def restore(self) -> None:
        if self.backup is None or self.has_source:
            return
        self.change_leader()
        before = self.channel
        self.channel, self.durable = deepcopy(self.backup)
        self.durable.is_online = False
        self.excused.update(set(before.entries) - set(self.channel.entries))
        if self.durable.mark and self.consumer:  # the consumer is in use again, and its stream's limits count
            self.excused.update(copy.message for copy in self.stream.entries[: self.stream.first - 1])
        self.find_offset()

    # ---- the invariant

    def skipped(self) -> set[int]:
        """Let the side that is in use finish its work, and return the messages that were skipped silently."""
        self.change_leader()
        if self.durable.mark is None:
            self.processed.update(map(self.channel.at, self.needed()))
            return self.published - self.processed - self.excused
        try:
            for _ in self.move():
                pass
        except RefusedError:
            return set()

        self.publish()  # a consumer that starts beyond the stream's end would skip this message
        self.catch_up()
        while self.deliverable():
            self.consumer_acks()

        # A job that the stream lacks is not skipped while the channel keeps it, and the mirror reports it.
        lost = {copy.message for copy in self.stream.entries if copy.is_placeholder}
        kept = lost.intersection(map(self.channel.at, self.channel.stored()))
        return self.published - self.processed - self.excused - kept - (lost & self.removed_by_limits)


USUAL_EVENTS = {
    World.publish: 3, World.mirror: 3, World.start_move: 2, World.continue_command: 6, World.apply_entry: 6,
    World.sync: 1, World.release_jobs: 2,
}  # fmt: skip
"""The events of every run, with their weights."""

OTHER_EVENTS = (
    World.resume, World.close, World.durable_acks, World.consumer_acks, World.start_move_back, World.reset,
    World.channel_limit, World.stream_limit, World.mirror_large_message, World.power_failure, World.change_leader,
    World.move_channel, World.back_up, World.restore, World.switch_to_source,
)  # fmt: skip
"""Each run omits about half of these events, so that the others occur often."""

MOVE = (World.start_move, World.continue_command, World.continue_command, World.apply_entry)
MOVE_BACK = (World.start_move_back, World.continue_command, World.apply_entry)
PRELUDES = (
    (),
    (),
    MOVE,
    # The stream removes a message after the comparison.
    (World.publish, World.start_move, World.sync, World.stream_limit),
    # An interrupted move leaves its consumer, and the stream removes a message before the move is repeated.
    (World.publish, World.start_move, World.continue_command, World.continue_command, World.change_leader,
     World.sync, World.stream_limit),
    # The stream has only a placeholder for a job.
    (*MOVE, World.publish, World.mirror_large_message, World.sync),
    # JetStream loses messages of a source that the durable has acknowledged, and reuses their sequences.
    (World.switch_to_source, World.publish, World.resume, World.apply_entry, World.durable_acks, World.close, *MOVE,
     World.power_failure, World.publish),
    # A restore changes the offset, and the channel then removes a message that only the consumer can receive.
    (*MOVE, World.back_up, World.publish, World.mirror, World.consumer_acks, World.restore, World.publish,
     World.mirror, World.channel_limit, *MOVE_BACK),
)  # fmt: skip
"""The first events of a run. They lead to states that a random order seldom reaches."""


def run(seed: int, flaw: Flaw | None = None) -> World:
    """Return the world after the events that `seed` selects."""
    world = World(seed, flaw)
    weights = USUAL_EVENTS | {event: world.random.choice((1, 2)) for event in OTHER_EVENTS if world.chance(0.5)}
    events = world.random.choices(list(weights), list(weights.values()), k=world.random.randint(0, STEPS))
    for event in (*world.random.choice(PRELUDES), *events):
        world.clock += 1
        world.trace.append(event.__name__)
        event(world)
    world.clock += 1
    return world
