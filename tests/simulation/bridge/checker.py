"""The checker of the JetStream bridge, which compares a channel with its stream and with what `stan-admin` reports.

Every payload is unique. A message counts as acknowledged once it is committed, whether or not its PubAck arrives.

- `unreported`: in a clean status, every earlier message has been copied, is listed as lost, or is covered by the lag
  or by what a source has yet to append. Losses under an earlier offset are matched by their number.
- `duplicate`: no message is in the stream twice, or in the channel twice.
- `foreign`, `misrouted`: the stream has no messages of another cluster, and no other JetStream has any of this one.
- `edited`: once a source has attached, the server sets no limit that removes messages from the stream.
- `purged`: a purge removes neither a message that the channel has or has yet to copy, nor an unfinished job.
- `released`: a work queue keeps each job of a moved durable until the durable's consumer has acknowledged it.
- `inactivity`, B471: neither `max_inactivity` nor `remove_acked` deletes a message that is waiting for the mirror.
- `verify`: the range that `verify` reports as equal is equal.
- `consumer`: a moved consumer delivers the messages that its durable would have, also after it was recreated.
- `backlog`: a durable moves only if the stream has its unacknowledged messages.
- `unlisted`: the status lists every configured source. `world.py` checks this rule.

The checker excuses only the cases of which the server has no evidence:

- A restore discards the messages and the records of losses that are newer than its backup. If the direction has
  changed since the backup, that includes a source's copies.
- After a restore, the mirror writes a message again if its first copy is newer than the backup and the stream's limits
  have removed it.
- A source appends a message whose earlier copy was not recorded, and was then removed by the stream's limits.
- JetStream loses confirmed messages after their channel was deleted, or after the check that permitted the deletion.
- A follower has applied a message, and the leader, which has not acknowledged it, still waits for its disk.
- JetStream loses messages that applications published to the stream.
- An application's message takes the sequence of one that JetStream has lost, and the stream's limits remove it before
  the source reads it.
- The stream's limits remove messages before a source first attaches, unless the channel was mirrored to it (O732).
"""

import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from server.admin.jetstream.verify import Summary
from server.protocol.bridge_status import BridgeStatus
from server.protocol.stan_pb2 import MsgProto
from store.entries import block
from store.machine.state import Result, Subscription
from store.machine.tail import Block
from tests.simulation.host import EPOCH_NS, Process
from tests.simulation.simulation import Simulation
from tests.simulation.violation import ViolationError
from tests.support.checkers.ledger import Ledger, duplicated

from .model import Model, Stored, Stream

NAME: Final = "orders"
"""The name of the channel, of its stream, and of the stream's subject."""

RANGES_MAX: Final = 16
"""The most ranges that a list in a status holds. A list of this length may have omitted older ranges."""

CHECK_AGE_S: Final = 0.2
"""The maximum age, one round trip, of the stream check that allowed a channel to be deleted."""

NO_ROW: Final = BridgeStatus(channel=NAME, stream=NAME, direction="to", last_sequence=0, lag=0, trouble="")
"""The row that is assumed if a status does not list the channel."""


@dataclass(frozen=True, slots=True)
class Message:
    """A message that was committed to the channel."""

    data: bytes
    seq: int
    time: float
    is_copy: bool
    """Whether a source copied the message from the stream."""
    deleted_at: float = math.inf
    """When its channel was deleted."""


@dataclass(slots=True)
class Timeline:
    """The part of the checker's state that is rolled back when a backup is restored."""

    messages: list[Message] = field(default_factory=list)
    channel: tuple[str, int] | None = None
    """The cluster group that has the channel, and its ID there."""
    first_seq: int = 1
    deleted_at: float = 0.0
    is_linked: bool = False
    """Whether the present channel was seen to be copied to or from the stream."""
    named: frozenset[bytes] = frozenset()
    """The payloads that a status has named as lost."""
    moved: dict[str, frozenset[bytes]] = field(default_factory=dict)
    """The consumer of each moved durable, and the payloads that the durable did not need when it moved."""

    def copy(self) -> Timeline:
        return replace(self, messages=list(self.messages))

    def current(self) -> list[Message]:
        """Return the messages that the present channel has or once had."""
        return [one for one in self.messages if one.deleted_at == math.inf]

    def held(self) -> list[Message]:
        """Return the messages that the channel has now."""
        return [one for one in self.current() if one.seq >= self.first_seq]


def _numbers(*lists: Iterable[tuple[int, int]]) -> set[int]:
    return {seq for ranges in lists for first, last in ranges for seq in range(first, last + 1)}


def _forbid(rule: str, text: str, found: Iterable[object]) -> None:
    if listed := list(found):
        raise ViolationError(rule, f"{text}: {len(listed)}, such as {listed[:3]}")


class Checker:
    """Follows one channel and its stream, which is in the first of `models`. The checks raise ViolationError."""

    def __init__(self, world: Simulation, models: list[Model]) -> None:
        self._world, self._time, self._models = world, world.time, models
        self.timeline = Timeline()
        self.ledger = Ledger()
        """The payloads that this cluster's clients or the stream's applications have published."""
        self.doomed: set[tuple[str, int]] = set()
        """The channels whose deletion an operator has requested."""
        self.reversed_at = 0.0
        self._restored_at = 0.0
        self._excused: set[bytes] = set()
        self._forgotten: set[int] = set()
        """The stream sequences that were written between a backup and its restore."""
        self._leaders: dict[bytes, Process | None] = {}
        """The leader at the time when each payload was first applied."""
        self._has_had_source = False
        self._offences: list[tuple[str, str, list[bytes]]] = []
        """The arguments of `_forbid` for the requests that have removed messages. The next check raises them."""
        self.finished: defaultdict[str, set[bytes]] = defaultdict(set)
        """The payloads that the worker of each JetStream consumer has acknowledged."""
        models[0].on_removal = self._removed

    @property
    def stream(self) -> Stream:
        return self._models[0].streams.get(NAME) or Stream({}, 0)

    def _arrived(self, time: float) -> list[Stored]:
        """Return the messages that reached the stream, without placeholders and those lost before `time`."""
        return [one for one in self.stream.history if one.packet.data and one.dropped_at >= time]

    def _absent(self, messages: list[Message], time: float) -> list[Message]:
        """Return the published `messages` that the stream has lacked since `time`, except for permitted losses."""
        kept_until = {one.packet.data: one.dropped_at for one in self.stream.history}
        due = (one for one in messages if not one.is_copy and one.data not in self._excused)
        return [one for one in due if kept_until.get(one.data, 0.0) < min(time, one.deleted_at)]

    def _has_latest_offset(self, message: Message) -> bool:
        return message.time > max(self.reversed_at, self._restored_at) and message.deleted_at == math.inf

    def _uncopied(self, messages: list[Message]) -> list[Message]:
        """Return those of `messages` that are waiting for the mirror."""
        arrived = {one.packet.data for one in self.stream.history}
        return [one for one in messages if one.data not in arrived and self._has_latest_offset(one)]

    # ---- events

    def applied(self, process: Process, results: list[Result]) -> None:
        """Record the effects of a log entry that is applied for the first time."""
        state, group, line = process.store.state, process.group.name, self.timeline
        if NAME in state.arriving or state.homes.get(NAME, group) != group:
            return
        if line.channel and line.channel[0] == group and line.channel[1] not in state.channels_by_id:
            self._deleted()
        if (channel := state.channels.get(NAME)) is None:
            return
        if self._world.profile.remove_acked and line.channel and channel.first_seq > line.first_seq:
            removed = [one for one in line.held() if one.seq < channel.first_seq]
            self._world.counts["removals by ack"] += len(removed)
            _forbid("B471", "acks removed messages that were not copied", self._uncopied(removed))
            jobs = self._unfinished({one.data for one in removed})
            _forbid("released", "the channel removed jobs that a consumer has not finished", jobs)
        self._note_moves(one for one in state.consumers_of(channel) if one.moved)
        line.channel, line.first_seq = (group, channel.channel_id), channel.first_seq
        for result in results:
            if isinstance(result, Block) and result.channel_id == channel.channel_id:
                for one in map(MsgProto.FromString, block.split(result.data)):
                    line.messages.append(Message(one.data, one.sequence, self._time.now, one.data in self.ledger.sent))
                    self._world.note(f"committed {line.messages[-1]}")
                    self.ledger.sent.setdefault(one.data, "client")
                    self._leaders[one.data] = process.group.leader()
        if not line.is_linked and (current := line.current()):
            since_ns = EPOCH_NS + self._restored_at * 1e9
            mirrored = {one.packet.data for one in self.stream.history if one.time_ns > since_ns}
            if current[-1].is_copy:
                self._source_works()
            line.is_linked |= any(one.data in mirrored for one in current)

    def _note_moves(self, durables: Iterable[Subscription]) -> None:
        line, before = self.timeline, self.timeline.moved
        line.moved = {}
        for durable in durables:
            done = (one.data for one in line.current() if one.seq <= durable.floor or one.seq in durable.acked)
            line.moved[durable.moved.consumer] = before.get(durable.moved.consumer) or frozenset(done)

    def _unfinished(self, payloads: set[bytes]) -> list[bytes]:
        """Return those of `payloads` that the consumer of a moved durable has yet to finish."""
        moved = self.timeline.moved
        return sorted({data for name, done in moved.items() for data in payloads - done - self.finished[name]})

    def _removed(self, verb: str, messages: list[Stored]) -> None:
        """Judge a request of the server that has removed `messages` from the stream."""
        line, payloads = self.timeline, {one.packet.data for one in messages if one.packet.data}
        self._world.note(f"{verb} removed {sorted(payloads)}")
        if verb == "PURGE":
            self._world.counts["purged messages"] += len(messages)
            uncopied = {one.packet.data for one in self._published(math.inf)} - {one.data for one in line.messages}
            needed = payloads & ({one.data for one in line.held()} | uncopied)
            jobs = self._unfinished(payloads & {one.data for one in line.current()})
            self._offences += [
                ("purged", "a purge removed messages that the channel has or has yet to copy", sorted(needed)),
                ("purged", "a purge removed unfinished jobs", jobs if self._world.profile.remove_acked else []),
            ]
        elif self._has_had_source:
            self._offences.append(("edited", "a new limit removed messages from a source's stream", sorted(payloads)))

    def _source_works(self) -> None:
        """Record that a source has attached. It need not copy removed messages, unless it replaces a mirror (O732)."""
        if not self.timeline.is_linked:
            self._excused |= {one.packet.data for one in self._published(math.inf) if one not in self.stream.messages}
        self.timeline.is_linked = self._has_had_source = True

    def _deleted(self) -> None:
        line, now = self.timeline, self._time.now
        self._world.note("the channel is deleted")
        self._world.counts["deletions" if line.channel in self.doomed else "expiries"] += 1
        if line.channel not in self.doomed:
            _forbid("inactivity", "max_inactivity deleted messages that were not copied", self._uncopied(line.held()))
        self._excused |= {one.packet.data for one in self.stream.history if now - CHECK_AGE_S < one.dropped_at <= now}
        line.channel, line.deleted_at, line.is_linked, line.moved = None, now, False, {}
        line.messages = [replace(one, deleted_at=min(one.deleted_at, now)) for one in line.messages]

    def restored(self, backup: Timeline, time: float, last_seq: int) -> None:
        """Return to a backup that was made at `time`, when the stream ended at `last_seq`.

        The backup lacks the later messages, and the later records of losses that the stream has since moved past.
        """
        if self.stream.last_seq != last_seq or len(self._arrived(time)) != len(self._arrived(math.inf)):
            waiting = {one.data for one in self.timeline.held() if one.time > self.reversed_at}
            confirmed = {one.packet.data for one in self.stream.history}
            unrecorded = [one for one in backup.messages if one.deleted_at == math.inf or one.data in confirmed]
            absent = {one.data for one in self._absent(unrecorded, self._time.now)}
            self._excused |= absent - waiting - backup.named
        if self.reversed_at > time:  # the source that copied them is no longer configured
            self._excused |= {one.packet.data for one in self._published(self.reversed_at)}
        self._forgotten |= {one.seq for one in self._arrived(math.inf) if one.time_ns > EPOCH_NS + time * 1e9}
        self.timeline, self._restored_at = backup.copy(), self._time.now

    def _published(self, time: float) -> list[Stored]:
        """Return what applications published to the stream before `time`, unless JetStream itself has lost it."""
        end_ns = EPOCH_NS + time * 1e9
        return [one for one in self._arrived(math.inf) if not one.packet.headers and one.time_ns < end_ns]

    def _excuse_overwritten(self) -> None:
        """Permit the loss of two messages that shared a stream sequence.

        JetStream lost the first in a crash, an application's message reused the sequence, and limits removed that one
        before the source read it.
        """
        stream, copied = self.stream, {one.data for one in self.timeline.messages}
        dropped = [one for one in stream.history if one.dropped_at < math.inf]
        for one in self._published(math.inf):
            earlier = {other.packet.data for other in dropped if other.seq == one.seq}
            if earlier and one.packet.data not in copied and one.seq <= stream.last_seq - len(stream.messages):
                self._excused |= {one.packet.data, *earlier}

    def unapplied(self, leader: Process | None) -> set[bytes]:
        """Return the payloads that were committed under `leader`, but that only its followers have applied."""
        if leader is None or (channel := leader.store.state.channels.get(NAME)) is None:
            return set()
        later = (one.data for one in self.timeline.current() if one.seq > channel.last_seq)
        return {data for data in later if self._leaders[data] is leader}

    # ---- checks

    def check(self) -> None:
        """Check the rules that hold at all times."""
        removed_to = self.stream.last_seq - len(self.stream.messages)
        traceable = (one for one in self._arrived(math.inf) if one.seq > removed_to or one.seq not in self._forgotten)
        appended = (one for one in self.stream.history if b"\r\nStan-Appended: " in one.packet.headers)
        unseen_to = {one.packet.data: one.removed_to for one in appended}
        in_stream = [one.packet.data for one in traceable if one.seq > unseen_to.get(one.packet.data, 0)]
        in_channel = [(one.data, one.deleted_at) for one in self.timeline.messages]
        _forbid("duplicate", "messages are in the stream twice", duplicated(in_stream))
        _forbid("duplicate", "messages are in the channel twice", duplicated(in_channel))
        _forbid("foreign", "the stream has messages of another cluster", sorted(self.ledger.invented(in_stream)))
        strays = (one for model in self._models[1:] for stream in model.streams.values() for one in stream.history)
        _forbid("misrouted", "messages went to another JetStream", strays)
        while self._offences:
            _forbid(*self._offences.pop())
        if not self._has_had_source and any(one.is_copy for one in self.timeline.current()):
            self._source_works()

    def check_status(self, row: BridgeStatus, time: float, unapplied: set[bytes]) -> None:
        """Check that an error-free status row, requested at `time`, reports every earlier missing message.

        `unapplied` are the payloads that the leader had yet to apply at that time.
        """
        line, is_mirror = self.timeline, row.direction == "to"
        if not is_mirror:
            self._source_works()
        self._excuse_overwritten()
        ranges, deleted = (row.lost_sequences, row.opposite_sequences), row.deleted_sequences
        lost_to, lost_from = map(_numbers, ranges if is_mirror else ranges[::-1])
        copied = {one.data for one in line.messages} | self._excused
        uncopied = [one for one in self._published(time) if one.packet.data not in copied]
        absent = self._absent([one for one in line.messages if one.time < time and one.data not in unapplied], time)
        unnamed, shifted = [], []
        for one in absent:
            if one.seq in _numbers(row.unmirrored, deleted if one.deleted_at < math.inf else ()):
                continue
            if not self._has_latest_offset(one):
                shifted.append(one)
            elif one.seq + row.offset in lost_to:
                lost_to.remove(one.seq + row.offset)
                line.named |= {one.data}
            else:
                unnamed.append(one)
        for one in uncopied:
            if one.seq not in lost_from:
                (shifted if one.time_ns < EPOCH_NS + line.deleted_at * 1e9 else unnamed).append(one)
        # A status shows neither earlier offsets nor a deleted source's ranges, so those losses are only counted.
        unlisted = row.lost - sum(last + 1 - first for one in (*ranges, row.unmirrored, deleted) for first, last in one)
        unnamed += shifted[len(lost_to) + unlisted :]
        is_cut = any(len(one) == RANGES_MAX for one in (*ranges, row.unmirrored, deleted))
        pending = row.lag + row.appending
        if len(absent) + len(uncopied) > row.lost + pending or (len(unnamed) > pending and not is_cut):
            _forbid("unreported", f"the status ({row}) omits missing messages", unnamed or absent + uncopied)

    def check_comparison(self, summary: Summary, messages: list[Message], time: float) -> None:
        """Check that `verify` was right to find no difference. It began at `time`, when the channel had `messages`."""
        arrived = {(one.seq - summary.start.mirror.offset, one.packet.data) for one in self._arrived(time)}
        compared = (one for one in messages if summary.first <= one.seq < summary.next)
        _forbid("verify", "verify missed differences", (one for one in compared if (one.seq, one.data) not in arrived))

    def check_consumer(self, name: str, unacked: list[Message], time: float, *, may_repeat: bool) -> None:
        """Check the consumer that replaces a durable, which had yet to acknowledge `unacked` at `time`."""
        consumer, messages = self.stream.consumers[name], [one for one in self.stream.messages if one.packet.data]
        offered = {one.packet.data for one in messages if one.seq > consumer.passed or one.seq in consumer.unacked}
        due = {one.data for one in self.timeline.messages if one.time >= time} | {one.data for one in unacked}
        # The durable would also get what a source has yet to copy.
        due |= {one.packet.data for one in self._published(math.inf)} - {one.data for one in self.timeline.messages}
        if not may_repeat:
            _forbid("consumer", "the consumer gets messages that its durable would not", sorted(offered - due))
        due &= {one.data for one in self.timeline.held()} & {one.packet.data for one in messages}
        _forbid("consumer", "the consumer skips messages that its durable would get", sorted(due - offered))

    def check_backlog(self, unacked: list[Message], removed: list[Stored]) -> None:
        """Check a durable's successful move. The stream had already lost or removed `removed` when that began."""
        copies = {one.packet.data for one in self.stream.history if one not in removed}
        held = {one.data for one in self.timeline.held()}
        _forbid(
            "backlog", "the stream lacks messages of a moved durable", {one.data for one in unacked} & held - copies
        )
