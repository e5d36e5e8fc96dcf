"""Compares every node with the *reference*, an undamaged store that applies each entry when it is first committed.

These are the rules of the seeds with bit rot. The last two are checked outside this module.

- `wrong message`: every replayed message, and every stored one at the end, equals the reference's.
- `removed`: no node removes a message that the reference keeps, and no message expires early.
- R6: the states are equal, except for a channel's first sequence and size during a recount. If `max_bytes` rises
  during one, the node may keep older messages. A node with a damaged record of limits, which a snapshot can pass on,
  lacks the leader's limits until it has healed.
- `node failed`, `lost vote`: only a node with a damaged record may exit, or refuse to open its store.
- R19: after the faults, the leader repairs each block whose messages all have an intact copy. Once the operator has
  purged the others, every node becomes intact and ready, and a new subscriber gets every message.
"""

from copy import copy
from math import inf
from typing import NamedTuple

from server.protocol.stan_pb2 import MsgProto
from store.entries import block
from store.entries.entry import decode
from store.entries.operations import Expire
from store.machine.state import Channel, State
from store.machine.tail import Block
from tests.simulation.checks import DIGEST_EVERY, Checks
from tests.simulation.group import Group
from tests.simulation.host import EPOCH_NS, Process
from tests.simulation.profile import JUDGED
from tests.simulation.stores import DirectReads, offline_store
from tests.simulation.violation import ViolationError
from tests.support.stores.store_digest import digest_state


class Expected(NamedTuple):
    """A channel of the reference after one entry."""

    first_seq: int
    max_bytes: float


def _digest_without_sizes(state: State) -> str:
    """Return a hash of the parts of the state that damage must never affect."""
    state = copy(state)
    state.channels_by_id = {number: copy(channel) for number, channel in state.channels_by_id.items()}
    for channel in state.channels_by_id.values():
        channel.first_seq = channel.total_bytes = 0
    return digest_state(state)


def _lacks_leader_limits(state: State) -> bool:
    """Return whether loading has skipped a damaged record of limits, which it does because leaders set them again."""
    return any(channel.limits.by_leader is None for channel in state.channels.values())


class RotChecks(Checks):
    """Replaces the comparisons of whole stores, which cannot be read while they are damaged."""

    def __init__(self, group: Group) -> None:
        super().__init__(group)
        self._world = group.world
        self.reference = offline_store(group.world.new_directory(), group.hosts["n1"].identity)
        self.messages: dict[int, list[bytes]] = {}
        """Every message that was ever appended, by channel ID."""
        self.rotted = self.copies.rotted
        """The IDs of the channels that were damaged on any node. A snapshot can pass a recount on to other nodes."""
        self._raised: set[int] = set()
        """The IDs of the channels whose `max_bytes` rose during a recount, so that a node may keep more for good."""
        self._expected: list[dict[int, Expected]] = [{}]

    def _advance_reference(self) -> None:
        entry = self.log[-1].entry
        for result in self.reference.apply([entry])[0]:
            if isinstance(result, Block):
                self.messages.setdefault(result.channel_id, []).extend(block.split(result.data))
        channels = self.reference.state.channels_by_id
        self._expected.append(
            {key: Expected(one.first_seq, one.limits.max_bytes or inf) for key, one in channels.items()}
        )
        if entry.index % DIGEST_EVERY == 0:
            self._states[entry.index] = _digest_without_sizes(self.reference.state)
        if entry.data and not entry.is_configuration:
            for operation in decode(entry.data).operations:
                if isinstance(operation, Expire) and operation.first_seq > 1:
                    self._check_expiry(operation)

    def _check_expiry(self, operation: Expire) -> None:
        """Check the leader's decision, which the reference follows even if unreadable timestamps have misled it."""
        world = self._world
        last = MsgProto.FromString(self.messages[operation.channel_id][operation.first_seq - 2])
        age_s = (EPOCH_NS + world.time.now_ns - last.timestamp) / 1e9
        is_old = last.subject == "limited" and 0 < world.profile.max_age_s <= age_s
        if last.subject in JUDGED and not is_old and last.sequence >= world.jobs.purged_to[last.subject]:
            raise ViolationError("removed", f"message {last.sequence} of {last.subject} expires after {age_s} s")

    def _check_state(self, process: Process, index: int) -> None:
        if index == len(self._expected):
            self._advance_reference()
        state = process.store.state
        is_excused = process.host.has_damaged_record and _lacks_leader_limits(state)
        if index in self._states and not is_excused and _digest_without_sizes(state) != self._states[index]:
            raise ViolationError("R6", f"the state of {process.host.node_id} differs at entry {index}")
        for channel in state.channels.values():
            self._check_channel(process, channel, index)

    def _check_store(self, process: Process, index: int) -> None:
        has_source = any(host.has_damaged_record for host in self._group.hosts.values())
        if has_source and _lacks_leader_limits(process.store.state):  # a snapshot passes that damaged record on
            process.host.has_damaged_record = True
        self._check_state(process, index)

    def _check_channel(self, process: Process, channel: Channel, index: int) -> None:
        number = channel.channel_id
        expected = self._expected[index][number]
        where = f"at entry {index}, {channel.name} on {process.host.node_id}"
        # A node that has adopted another's first sequence is ahead of its own entries, but not of the committed ones.
        latest = self._expected[-1].get(number) if number in self.rotted else expected
        if latest is not None and channel.first_seq > latest.first_seq:
            raise ViolationError("removed", f"{where} begins with {channel.first_seq}, not {latest.first_seq}")
        if number in self.rotted and number in process.store.state.recounts:
            self._world.counts["entries during recounts"] += 1
            if expected.max_bytes > self._expected[index - 1][number].max_bytes:
                self._raised.add(number)
            return
        if channel.first_seq < expected.first_seq and number not in self._raised:
            raise ViolationError("R6", f"{where} begins with {channel.first_seq}, not {expected.first_seq}")
        size = sum(map(len, self._messages_of(channel)))
        if channel.total_bytes != size:
            raise ViolationError("R6", f"{where} counts {channel.total_bytes} bytes, not {size}")

    def _messages_of(self, channel: Channel) -> list[bytes]:
        return self.messages.get(channel.channel_id, [])[channel.first_seq - 1 : channel.last_seq]

    def delivered(self, message: MsgProto) -> None:
        """Check every stored field of a delivery."""
        messages = self.messages[self.reference.state.channels[message.subject].channel_id]
        message.ClearField("redelivered")
        message.ClearField("redeliveryCount")
        if message not in map(MsgProto.FromString, messages[message.sequence - 1 : message.sequence]):
            self._world.time.fail(ViolationError("wrong message", f"{message.sequence} of {message.subject}"))

    def finish(self) -> list[MsgProto]:
        """Compare the healed stores with the reference, and return all messages that were ever appended."""
        self._states[len(self.log)] = _digest_without_sizes(self.reference.state)
        for process in self._group.running():
            self.loaded(process)
            reads = DirectReads(process.store)
            for channel in process.store.state.channels.values():
                for seq, message in enumerate(self._messages_of(channel), channel.first_seq):
                    if reads.read_messages(channel, seq, 1, 1) != (seq, [message]):
                        raise ViolationError("wrong message", f"{seq} of {channel.name} on {process.host.node_id}")
                self._world.counts["longer channels"] += (
                    channel.first_seq < self._expected[-1][channel.channel_id].first_seq
                )
        self._world.counts["entries"] += len(self.log)
        return [MsgProto.FromString(message) for messages in self.messages.values() for message in messages]
