"""Checks after each log entry that a failover would find every dead letter in one of its two channels."""

from collections import Counter, defaultdict
from typing import NamedTuple

from server.protocol import stan_pb2 as pb
from server.protocol.dead_letter import DeadLetter
from store.entries.ranges import Ranges
from store.machine.state import Group, Subscription
from store.store import Store

PREFIX = "dead."
"""The name prefix of dead-letter channels."""


class Owner(NamedTuple):
    """The subscriber named in a dead letter. Several subscriptions may have the same owner."""

    channel: str
    durable: str
    group: str


class LetterWitness:
    """Watches a store whose limits discard no messages, and whose subscribers report their acks."""

    def __init__(self) -> None:
        self.faults: list[str] = []
        self.moved: Counter[tuple[Owner, int]] = Counter()
        """Dead letters, by owner and sequence."""
        self.acked: defaultdict[int, set[int]] = defaultdict(set)
        """The messages that subscribers may have acked, by ID of the subscription or queue group."""
        self.firmly_acked: defaultdict[int, set[int]] = defaultdict(set)
        """The messages that were acked while no entry was in flight. These acks reach the log before anything else."""
        self._given_up: defaultdict[tuple[Owner, int], set[int]] = defaultdict(set)
        """The IDs of the subscriptions for which a message counts as acked although they did not ack it."""
        self._late: defaultdict[tuple[Owner, int], set[int]] = defaultdict(set)
        """The IDs of the subscriptions that acked a message, or ended, possibly while its dead letter was in flight."""
        self._pending: dict[int, tuple[Owner, set[int]]] = {}
        """The owner and pending messages of each existing subscription, by ID."""
        self._starts: dict[int, int] = {}
        """The last sequence number before each subscription's start position, by ID."""
        self._read: Counter[str] = Counter()

    def look(self, store: Store) -> None:
        """Check B277 after an entry has been applied."""
        state = store.state
        for name, channel in state.channels.items():
            while name.startswith(PREFIX) and channel.last_seq > self._read[name]:
                _, messages = store.read_messages(channel, self._read[name] + 1, 10**6, 10**9)
                self._read[name] += len(messages)
                for message in messages:
                    letter = DeadLetter.decode(pb.MsgProto.FromString(message).reply)
                    assert letter is not None
                    self.moved[Owner(letter.channel, letter.durable, letter.group), letter.sequence] += 1
        before, self._pending = self._pending, {}
        plain = [one for one in state.subscriptions.values() if not one.queue_group]
        for place in [*plain, *state.groups.values()]:
            self._look_at(place, state.channels_by_id[place.channel_id].name)
        for number in before.keys() - self._pending.keys():
            owner, pending = before[number]
            for seq in pending:
                self._late[owner, seq].add(number)
        for key, ids in self._given_up.items():
            if self.moved[key] < len(ids):
                self.faults.append(f"lost: {key} is acked for {ids}, and has {self.moved[key]} dead letters")
        for key, count in self.moved.items():
            ids = self._given_up[key] | self._late[key]
            if count > len(ids):
                self.faults.append(f"doubled: {key} has {count} dead letters, and was given up by {ids}")

    def _look_at(self, place: Subscription | Group, channel: str) -> None:
        if isinstance(place, Group):
            number, owner, last = place.group_id, Owner(channel, place.durable_name, place.name), place.holders.last
            pending = set(place.holders.held())
        else:
            number, owner, last = place.subscription_id, Owner(channel, place.durable_name, ""), place.last_sent
            pending = set(range(place.floor + 1, last + 1)) - set(_all(place.acked))
        self._pending[number] = owner, pending
        start = self._starts.setdefault(number, last)
        for seq in range(start + 1, last + 1):
            if seq not in pending and seq not in self.acked[number]:
                self._given_up[owner, seq].add(number)
            elif seq not in pending and seq not in self.firmly_acked[number]:
                self._late[owner, seq].add(number)


def _all(ranges: Ranges) -> list[int]:
    return [seq for first, last in ranges.ranges() for seq in range(first, last + 1)]
