"""Predicts which stored message sizes an operation needs, so that they can be read before it is applied. Pure.

Removing messages needs their sizes, to keep the channel's total exact. `Channel.head` caches the sizes of the oldest
messages. A wrong prediction costs only time: `store.machine.limits` reads any size that it lacks.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from store.entries.operations import Append, Expire, Limits, Operation, SetLimits
from store.machine.state import Channel, State

AHEAD_BYTES: Final = 32 * 1024
"""How many bytes of messages a full channel keeps measured, beyond those that an entry removes.

For a small channel, a sixteenth of its size is enough.
"""


class NeededLengths(NamedTuple):
    """A request for the sizes of the messages at the start of `seqs`.

    It is met once they cover both `number` messages and `size` bytes, or all of `seqs`.
    """

    seqs: range
    number: int
    size: int

    @property
    def is_met(self) -> bool:
        return not self.seqs or (self.number <= 0 and self.size <= 0)

    def after(self, number: int, size: int) -> NeededLengths:
        """Return what is still needed after the first `number` messages, which have `size` bytes."""
        return NeededLengths(self.seqs[number:], self.number - number, self.size - size)


class Removal(NamedTuple):
    """A prediction that `channel` will lose at least its oldest `number` messages and `size` bytes.

    A negative value means that the channel stays that far below its limit.
    """

    channel: Channel
    number: int
    size: int
    added: int = 0
    """The number of new messages that cause the removal. Similar entries are then likely to follow."""


def removals(state: State, operations: Sequence[Operation]) -> list[Removal]:  # noqa: C901, PLR0912
    """Predict the removals that applying `operations` causes.

    For new messages, the prediction looks one entry ahead, and assumes that the next entry adds as much again. A
    channel is listed if it would then exceed a limit, unless the sizes in memory are enough for both entries.
    """
    channels = state.channels_by_id
    planned: list[Removal] = []
    channel_id = added_bytes = 0
    for operation in operations:  # an entry can have a thousand, so the loop avoids function calls
        if type(operation) is Append:
            if operation.channel_id != channel_id:
                added_bytes = 0
            added_bytes += operation.size
            channel_id = operation.channel_id
            if (channel := channels.get(channel_id)) is None:
                continue

            # Compute the excess over the limits after this entry and another one like it.
            limits = channel.limits
            added = operation.first_seq + operation.count - 1 - channel.last_seq
            first = channel.first_seq
            held = channel.last_seq - first + 1 + 2 * added
            held_bytes = channel.total_bytes + 2 * added_bytes + limits.message_overhead * held
            excess_count = held - limits.max_msgs if 0 < limits.max_msgs < held else 0
            excess_bytes = held_bytes - limits.max_bytes if 0 < limits.max_bytes < held_bytes else 0
            if not excess_count and not excess_bytes:
                continue

            head = channel.head
            if head is not None and head.first_seq <= first <= head.last_seq - excess_count:
                measured_bytes = head.ends[-1] - head.ends[first - head.first_seq]
                if measured_bytes >= excess_bytes + min(AHEAD_BYTES, channel.total_bytes // 16):
                    continue

            if first < channel.stored_end:  # otherwise all its messages are in memory
                if planned and planned[-1].channel is channel and planned[-1].added:
                    planned.pop()  # the new prediction includes the channel's previous block
                planned.append(_excess(channel, limits, added, added_bytes))

        elif isinstance(operation, (Expire, SetLimits)) and (channel := channels.get(operation.channel_id)):
            appended = []
            if channel_id:  # an Append precedes this operation
                appended = [one for one in operations if type(one) is Append and one.channel_id == channel.channel_id]
            added = sum(one.count for one in appended)
            if isinstance(operation, SetLimits):
                planned.append(_excess(channel, operation.limits, added, sum(one.size for one in appended)))
            elif operation.first_seq <= channel.last_seq + added:  # emptying a channel needs no sizes
                planned.append(Removal(channel, operation.first_seq - channel.first_seq, 0))
    return planned


def _excess(channel: Channel, limits: Limits, added: int, added_bytes: int) -> Removal:
    """Return how far the channel exceeds `limits` once it has `added` more messages, of `added_bytes` in total."""
    count = channel.count + added
    size = channel.total_bytes + added_bytes + limits.message_overhead * count
    excess_count = count - limits.max_msgs if limits.max_msgs else 0
    excess_bytes = size - limits.max_bytes if limits.max_bytes else 0
    return Removal(channel, excess_count, excess_bytes, added)


def unmeasured(channel: Channel, number: int, size: int) -> NeededLengths:
    """Return the part of the channel's oldest `number` messages and `size` bytes whose sizes are not in memory."""
    head = channel.head
    first_seq = channel.first_seq
    end = channel.stored_end
    if head is None or not head.first_seq <= first_seq <= head.last_seq:
        return NeededLengths(range(first_seq, end), number, size)

    next_seq = head.last_seq + 1
    measured_count = next_seq - first_seq
    measured_bytes = head.ends[-1] - head.ends[first_seq - head.first_seq]
    return NeededLengths(range(next_seq, end), number - measured_count, size - measured_bytes)
