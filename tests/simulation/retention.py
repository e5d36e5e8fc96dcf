"""Checks when work queues remove messages and refuse publishes (B470 to B475).

These rules hold under any faults:

- B470: a message is removed only after the services that are owed it have finished it. Apart from purges, only the
  viewers of a refusing channel count losses.
- B470, B472, B475: unless a publish needs its room, a removal also requires `remove_acked`, the acks of all viewers,
  and `min_age`.
- B474: a refusing channel never exceeds its limits, and no refused publish is stored.
- B475: at the end, it accepts two bursts of its full size, despite history and dead viewers.
- R19: within REMOVAL_S of the last ack, plus `min_age`, `remove_acked` has emptied the channel.
"""

from collections import defaultdict
from typing import TYPE_CHECKING, Final, NamedTuple

from server.broker.queue_mark import DEPARTURES_KEY, Departures
from server.protocol.dead_letter import DeadLetter
from server.protocol.stan_pb2 import MsgProto
from store.entries import block
from store.machine.state import Channel, QueueGroup, Result, State
from store.machine.state import Subscription as Record
from store.machine.tail import Block
from tests.support.checkers.history import Kind, Opened, Outcome, Received, Recording

from .client import Client, Subscription, unique_id
from .host import EPOCH_NS, Process
from .profile import JUDGED
from .violation import ViolationError

if TYPE_CHECKING:
    from .simulation import Simulation

MESSAGE_OVERHEAD: Final = 40
"""The bytes that a FILE store adds to the size of a message (B327)."""

REMOVAL_S: Final = 3.0
"""The time within which an idle cluster must remove acknowledged messages. B470 promises about a second."""

ESTIMATE_BYTES: Final = 32
"""The most by which a leader overestimates a message whose sequence and timestamp it has not encoded yet."""

SPARE_DIVISOR: Final = 128
"""A publish may displace one more message than it must for every 128 that the channel has (B475)."""


class Removal(NamedTuple):
    """The circumstances in which a message was removed."""

    at_ns: int
    needs_room: bool
    viewers: set[str]
    """The inboxes of the channel's subscriptions that were not durable."""


def _consumers_of(state: State, channel: Channel) -> tuple[list[Record], list[QueueGroup]]:
    subscriptions = (state.subscriptions[one] for one in channel.subscription_ids)
    return [one for one in subscriptions if not one.group_id], [state.groups[one] for one in channel.group_ids]


def _first_remembered(channel: Channel) -> int:
    """Return the oldest sequence that is kept for a durable that may return (B477). No run lasts that hour."""
    positions = Departures.decode(channel.extension_state.get(DEPARTURES_KEY, b"")).positions
    return min([channel.last_seq, *(one.floor for one in positions.values())]) + 1


def _began_ns(recording: Recording) -> int | None:
    return next((one.at_ns for one in recording.events if isinstance(one, Opened | Received)), None)


class Retention:
    """Checks each removal from the `JUDGED` channels, by following the logs of the cluster groups that own them."""

    def __init__(self, world: Simulation) -> None:
        self._world, self._profile = world, world.profile
        self.first: dict[str, int] = dict.fromkeys(JUDGED, 1)
        """The first sequence that each channel holds."""
        self.refused: set[str] = set()
        """The unique IDs of the publishes that a full channel refused."""
        self._timestamps: dict[tuple[str, int], int] = {}
        self._sizes: dict[tuple[str, int], int] = {}
        self._removals: dict[tuple[str, int], Removal] = {}
        self._highest_counts: dict[str, int] = defaultdict(int)
        """The most messages that each channel has had. A leader decides on a displacement some entries earlier."""
        self._losers: set[str] = set()
        """The consumers that count messages as lost, although neither a purge nor a full channel explains that."""
        self._viewers: dict[str, set[str]] = defaultdict(set)
        self._remembered: dict[str, set[int]] = defaultdict(set)
        """The sequences that each channel has ever kept for a durable that may return."""
        self._unique_ids: dict[tuple[str, int], str] = {}

    def _check_timestamp(self, message: MsgProto) -> None:
        previous_ns = self._timestamps.get((message.subject, message.sequence - 1))
        is_judged = message.subject in (*JUDGED, "dead.jobs") and previous_ns is not None
        if is_judged and float(message.timestamp) <= float(EPOCH_NS + previous_ns):
            text = f"message {message.sequence} of {message.subject} is not newer than its predecessor"
            self._world.time.fail(ViolationError("B203", text))

    def applied(self, process: Process, results: list[Result]) -> None:
        """Check a log entry that is applied for the first time."""
        state, group = process.store.state, process.group.name
        for result in results:
            if isinstance(result, Block):
                for one in map(MsgProto.FromString, block.split(result.data)):
                    self._timestamps[one.subject, one.sequence] = one.timestamp - EPOCH_NS
                    self._sizes[one.subject, one.sequence] = one.ByteSize() + MESSAGE_OVERHEAD
                    self._check_timestamp(one)
                    if letter := DeadLetter.decode(one.reply):
                        self._world.jobs.given_up[letter.channel, letter.durable].add(letter.sequence)
                    elif one.subject in JUDGED:
                        self._world.jobs.sequences[unique_id(one.data)] = one.sequence
                        self._unique_ids[one.subject, one.sequence] = unique_id(one.data)
        for name in JUDGED if self._world.profile.settings else ():
            if name in state.channels and name not in state.arriving and state.homes.get(name, group) == group:
                try:
                    self._check(state, state.channels[name])
                except ViolationError as violation:
                    self._world.time.fail(violation)

    def _check(self, state: State, channel: Channel) -> None:
        name, (plain, groups) = channel.name, _consumers_of(state, channel)
        viewers = {one.inbox for one in plain if not one.durable_name}
        # The order within an entry is unknown, so only the viewers that existed before and after it count.
        lasting, self._viewers[name] = viewers & self._viewers[name], viewers
        removed, self.first[name] = range(self.first[name], channel.first_seq), channel.first_seq
        self._remembered[name].update(range(_first_remembered(channel), channel.last_seq + 1))
        spare = self._highest_counts[name] // SPARE_DIVISOR
        self._highest_counts[name] = max(self._highest_counts[name], channel.count)
        for seq in removed:
            needs_room = self._exceeds_limits(channel, max(seq - spare, 1), ESTIMATE_BYTES)
            self._removals[name, seq] = Removal(self._world.time.now_ns, needs_room, lasting)
            self._world.counts["displacements"] += needs_room
        if name != "limited" and not self._world.jobs.purged_to[name]:
            self._losers |= {one.durable_name or one.inbox for one in (*plain, *groups) if one.lost}
            self._losers -= viewers if self._profile.refuses else set()
        if channel.count > 1 and self._exceeds_limits(channel, channel.first_seq):
            raise ViolationError("B474", f"{name} has {channel.count} messages of {channel.total_bytes} bytes")

    def _exceeds_limits(self, channel: Channel, first: int, extra_bytes: int = 0) -> bool:
        """Whether the messages from `first` on are more than a refusing channel may hold."""
        profile, seqs = self._profile, range(first, channel.last_seq + 1)
        if channel.name == "limited" or not profile.refuses:
            return False
        size = extra_bytes + sum(self._sizes[channel.name, seq] for seq in seqs)
        return 0 < profile.full_msgs < len(seqs) or 0 < profile.full_bytes < size

    def check_removal(self, message: MsgProto) -> None:
        """Check that a work queue was allowed to remove a message at the time when it did."""
        world, profile, name, seq = self._world, self._profile, message.subject, message.sequence
        at_ns, needs_room, viewers = self._removals[name, seq]
        text = f"message {seq} of {name} was removed at {at_ns}"
        world.counts["removals by ack"] += 1
        if service := world.jobs.unfinished_by(seq, world.history.publishes[unique_id(message.data)], at_ns):
            raise ViolationError("B470", f"{text}, before {service} had finished it")
        if needs_room:
            return
        for one in world.history.recordings:
            if one.events and one.events[0].member in viewers and not world.jobs.is_finished(one, seq, at_ns):
                raise ViolationError("B470", f"{text}, before {one.name} had finished it, although there was room")
        if not profile.remove_acked or at_ns < self._timestamps[name, seq] + profile.min_age_s * 10**9:
            raise ViolationError("B472" if profile.remove_acked else "B475", f"{text}, but should stay as history")

    def first_unexpired(self, name: str) -> int:
        """Return the first sequence that a subscriber must get. Expired messages are skipped before their removal."""
        seq, now_ns, max_age_ns = self.first[name], self._world.time.now_ns, self._profile.max_age_s * 10**9
        while name == "limited" and 0 < max_age_ns <= now_ns - self._timestamps.get((name, seq), now_ns):
            seq += 1
        return seq

    def first_offered(self, recording: Recording, seq: int) -> int:
        """Skip the messages from `seq` on that were hidden when the subscriber began.

        A purge hides them at once, even if it is never committed (B470). Jobs that only a position kept are hidden
        too (B477).
        """
        world, name = self._world, recording.channel
        if (at_ns := _began_ns(recording)) is None:
            return seq

        purged_to = max((first for requested_ns, first in world.jobs.purges[name] if requested_ns <= at_ns), default=0)
        while seq < purged_to and seq not in recording.seen:
            seq += 1
        while self._was_hidden(recording, seq, at_ns):
            seq += 1
        return seq

    def hidden_from(self, recording: Recording) -> set[int]:
        """Return the jobs before the subscriber's first message that only a position kept when it began (B477)."""
        if (at_ns := _began_ns(recording)) is None:
            return set()
        end = min(recording.seen, default=recording.first_kept)
        return {seq for seq in range(1, end) if self._was_hidden(recording, seq, at_ns)}

    def _was_hidden(self, recording: Recording, seq: int, at_ns: int) -> bool:
        world, name = self._world, recording.channel
        if recording.kind is Kind.PLAIN or not self._profile.remove_acked:
            return False
        return (
            seq in self._remembered[name]
            and seq not in recording.seen
            and at_ns >= self._timestamps[name, seq] + self._profile.min_age_s * 10**9
            and not world.jobs.unfinished_by(
                seq, world.history.publishes[self._unique_ids[name, seq]], at_ns, counts_later=False
            )
        )

    def check_refused(self, stored: list[MsgProto]) -> None:
        """Check that no refused publish was stored (B474)."""
        if found := self.refused & {unique_id(one.data) for one in stored}:
            raise ViolationError("B474", f"refused publishes are stored: {sorted(found)}")

    # ---- final checks

    def drain(self) -> None:
        """Let every service finish, and check the jobs, the room for new ones, and the removal of finished ones."""
        world, profile = self._world, self._profile
        client, queues = Client(world, "drainer"), [name for name in profile.queues if name != "limited"]
        world.do(client.connect())
        for name in profile.queues:
            present = {one.name for one in world.jobs.services(name)}
            for durable, kind in (profile.named or {"": Kind.DURABLE}).items():
                if durable not in present and not world.do(
                    Subscription(client, world.record(name, kind, durable)).open()
                ):
                    raise ViolationError("R19", f"after healing, a subscription to {name} failed")
        self._await_acks()
        for name in queues:
            world.jobs.check(name)
        if self._losers:
            raise ViolationError("B470", f"{sorted(self._losers)} count messages as lost")
        for _ in range(1 + profile.refuses):  # the second burst must displace the first
            self._fill(client, [name for name in queues if name in profile.channels] or queues[:1])
        for viewer in world.users.dead_viewers:
            world.do(viewer.connect())  # replaces the dead connection, without waiting for its heartbeats to fail
        if profile.remove_acked:
            self._await_acks(of_viewers=True)
            world.settle(self._leftovers, profile.min_age_s + REMOVAL_S)

    def _fill(self, client: Client, queues: list[str]) -> None:
        """Check that idle queues accept a burst up to their limits, despite history and dead viewers (B475)."""
        count = self._profile.full_msgs or 3
        padding = max(self._profile.full_bytes // count - 150, 0)
        burst = [client.publish(name, padding) for name in queues for _ in range(count)]
        self._await_acks()
        if failed := [one for one in burst if self._world.history.publishes[one].outcome is not Outcome.OK]:
            raise ViolationError("B475", f"every service had finished, but these jobs were not accepted: {failed}")

    def _await_acks(self, *, of_viewers: bool = False) -> None:
        """Wait until the log has all acks of the services. A lost one is repeated only after a redelivery."""

        def unacked() -> str:
            for store, channel in (pair for name in self._profile.queues for pair in self._world.stored(name)):
                plain, groups = _consumers_of(store.state, channel)
                floors = [one.floor for one in plain if one.durable_name or of_viewers]
                floors += [one.holders.floor for one in groups]
                if channel.count and min(floors) < channel.last_seq:
                    return f"the log lacks acks of {channel.name}: {plain} {groups}"
            return ""

        self._world.come_to_rest()
        self._world.settle(unacked)

    def _leftovers(self) -> str:
        channels = [channel for name in JUDGED for _, channel in self._world.stored(name)]
        left = [one.name for one in channels if one.count and one.first_seq < _first_remembered(one)]
        return f"{left} still hold acknowledged messages" if left else ""
