"""The leader's in-memory record of which messages are sent and acked, ahead of the replicated state. Pure.

The hot path (`server.broker.ingest.parser`) updates these objects for every message, so their fields hold sentinels
instead of None. `AckWindow.floor` is the oldest pending sequence, which is one above the ack floor.

A message is *pending* from when it is sent until it is acked, and its subscriber *holds* it for that time. A *slot* is
the small number that identifies a queue member as a holder. A *plain* subscription is one outside any queue group.
"""

from collections import defaultdict
from collections.abc import Callable
from typing import Final

from server.broker.ingest.open_batch import NO_CHANNEL, LiveChannel
from store.entries.holders import Holders


def forget_nothing(_seq: int) -> None:
    """Do nothing. This is an ack window's default callback for discarding the attempt counts of an acked message."""


class AckWindow:
    """The ack window of a plain subscription. For speed, its invariants are asserted only by `check`."""

    __slots__ = (
        "acked_ahead", "ahead", "base", "channel", "counts", "floor", "forget", "is_acked", "max_in_flight", "next_seq",
        "skipped", "subscription_id",
    )  # fmt: skip

    def __init__(self, channel: LiveChannel, subscription_id: int, max_in_flight: int, next_seq: int) -> None:
        self.channel: LiveChannel = channel
        self.subscription_id: int = subscription_id
        self.max_in_flight: int = max_in_flight
        self.floor: int = next_seq
        """The oldest pending sequence, or `next_seq` if none is pending. It never decreases."""
        self.next_seq: int = next_seq
        """The next sequence to send. It never decreases, and is at least `floor`."""
        self.base: int = next_seq
        """The sequence that the first byte of `is_acked` stands for. It is at most `floor`."""
        self.is_acked: bytearray = bytearray()
        """Byte `i` is 1 if the sent sequence `base + i` was acked out of order. Bytes below `floor` are unused."""
        self.ahead: int = 0
        """The number of acked sequences above `floor`. Invariant: as many bytes of `is_acked` are 1 from `floor` on."""
        self.counts: dict[int, int] = {}
        """The redelivery counts of pending sequences."""
        self.forget: Callable[[int], None] = forget_nothing
        """Called with an acked sequence to drop its attempt counts. Skipped if no message has a redelivery count."""
        self.acked_ahead: list[int] = []
        """The out-of-order acks that have yet to be written to the Raft log."""
        self.skipped: list[tuple[int, int]] = []
        """The inclusive ranges that limits removed before they were sent, until they are replicated as acked."""

    def check(self) -> None:
        assert self.base <= self.floor <= self.next_seq == self.base + len(self.is_acked)
        assert 0 <= self.ahead <= self.next_seq - self.floor

    def pending_count(self) -> int:
        return self.next_seq - self.floor - self.ahead

    @property
    def oldest(self) -> int:
        return self.floor

    def held_by(self, _slot: int) -> int:
        return self.pending_count()

    def holder_of(self, seq: int) -> int | None:
        """Return the slot of a plain subscription, 0, or None if the message is not pending."""
        is_pending = self.floor <= seq < self.next_seq and not self.is_acked[seq - self.base]
        return 0 if is_pending else None

    def write_off(self, seq: int) -> bool:
        """Treat `seq` as acked, because it will not be delivered again. Return whether it was pending."""
        return self.ack(seq)

    def sent_to(self, next_seq: int) -> None:
        """Record that all sequences below `next_seq` have been sent."""
        self.is_acked += b"\0" * (next_seq - self.next_seq)
        self.next_seq = next_seq

    def skip_to(self, next_seq: int) -> None:
        """Skip to `next_seq`, treating messages that a limit removed before they were sent as acked (B235)."""
        skipped = next_seq - self.next_seq
        assert skipped > 0
        if self.floor == self.next_seq:
            # Nothing is pending, so the window can restart without a flag for each skipped message.
            self.floor = self.next_seq = self.base = next_seq
            self.is_acked = bytearray()
            return

        self.is_acked.extend(b"\x01" * skipped)
        self.ahead += skipped
        self.skipped.append((self.next_seq, next_seq - 1))
        self.next_seq = next_seq

    def recover_acked(self, first: int, last: int) -> None:
        """Mark `first..last` as acked out of order, when rebuilding this record from the store on a new leader.

        The range must already count as sent, and an earlier message must still be unacknowledged.
        """
        assert self.floor <= first <= last < self.next_seq
        self.is_acked[first - self.base : last + 1 - self.base] = b"\x01" * (last + 1 - first)
        self.ahead += last + 1 - first

    def ack(self, seq: int) -> bool:
        """Record the ack of `seq`. Return False if `seq` was not pending (B246)."""
        if seq < self.floor or seq >= self.next_seq or self.is_acked[seq - self.base]:
            return False

        if self.counts:
            self.counts.pop(seq, None)
            self.forget(seq)

        if seq == self.floor:
            self.floor = seq + 1
            if self.ahead:
                self.skip_acked()
        else:
            self.is_acked[seq - self.base] = 1
            self.ahead += 1
            self.acked_ahead.append(seq)
        return True

    def ack_all(self, seqs: list[int]) -> None:
        """Record several acks. `apply_acks` has a shortcut for those that only raise `floor`."""
        for seq in seqs:
            self.ack(seq)

    def skip_acked(self) -> None:
        """Advance `floor`, the lowest unacknowledged sequence, past those that were already acked out of order."""
        index = self.floor - self.base
        end = self.is_acked.find(0, index)
        if end < 0:
            end = len(self.is_acked)
        self.ahead -= end - index
        self.floor = self.base + end

    def trim(self) -> None:
        """Free the per-message ack flags below `floor`, once they are enough to justify copying the remaining ones."""
        unused = self.floor - self.base
        if unused > 4096 and unused * 2 > len(self.is_acked):
            del self.is_acked[:unused]
            self.base = self.floor

    def is_any_pending(self, first: int, last: int) -> bool:
        start = max(first, self.floor) - self.base
        end = min(last + 1, self.next_seq) - self.base
        return self.is_acked.find(0, start, max(end, 0)) >= 0  # `find` would count a negative index from the end

    def pending(self, first: int, last: int) -> list[int]:
        """Return the sequences in `first..last` that are sent and not acked, in ascending order."""
        start = max(first, self.floor) - self.base
        end = min(last + 1, self.next_seq) - self.base
        find = self.is_acked.find
        seqs: list[int] = []
        while start < end:
            start = find(0, start, end)
            if start < 0:
                break
            seqs.append(self.base + start)
            start += 1
        return seqs


class MemberWindow(AckWindow):
    """The ack window of a queue member. It only passes acks on to the window that its queue group shares."""

    __slots__ = ("group", "slot")

    def __init__(
        self,
        channel: LiveChannel,
        subscription_id: int,
        max_in_flight: int,
        group: GroupWindow,
        slot: int,
    ) -> None:
        super().__init__(channel, subscription_id, max_in_flight, 0)
        self.group: GroupWindow = group
        self.slot: int = slot

    def pending_count(self) -> int:
        return self.group.held[self.slot]

    def ack(self, seq: int) -> bool:
        """Record the ack of `seq`, even if the message has since been redelivered to another queue member (B248)."""
        group = self.group
        slot = group.holders.take(seq)
        if not slot:
            return False

        group.held[slot] -= 1
        group.changed.add(slot)
        if slot != self.slot and group.acked_by_other is not None:
            group.acked_by_other(seq, slot)
        if group.counts:
            group.counts.pop(seq, None)
            group.forget(seq)
        group.acked.append(seq)
        return True

    def ack_all(self, seqs: list[int]) -> None:
        group = self.group
        slot = self.slot

        # Take the leading messages that this member holds in one call, unless there may be redelivery counts to drop.
        taken = 0 if group.counts else group.holders.take_held(seqs, slot)
        if taken:
            group.held[slot] -= taken
            group.changed.add(slot)
            group.acked += seqs[:taken]

        if taken < len(seqs):  # redeliveries and duplicate acks
            for seq in seqs[taken:]:
                self.ack(seq)


class GroupWindow:
    """The ack window of a queue group, which also records the slot that holds each pending message."""

    def __init__(self, channel: LiveChannel, holders: Holders) -> None:
        self.channel: LiveChannel = channel
        self.holders: Holders = holders
        self.held: defaultdict[int, int] = defaultdict(int)
        """The number of pending messages of each slot, including slots whose member has left. A count may be too low,
        even negative, while a new dispatcher is still counting the messages that were pending at its start."""
        self.changed: set[int] = set()
        """The slots whose number of pending messages has changed since the dispatcher last ranked members by load."""
        self.counts: dict[int, int] = {}
        """The redelivery counts of pending sequences."""
        self.forget: Callable[[int], None] = forget_nothing
        """Callback that drops the redelivery history of a sequence that is no longer pending."""
        self.acked_by_other: Callable[[int, int], None] | None = None
        """Called with a sequence and the slot that held it, if a different queue member has acknowledged it."""
        self.reported_last: int = holders.last
        """The last sent sequence, as last proposed to the Raft log. The actual one may be higher."""
        self.reported_floor: int = holders.floor
        """The ack floor, as last proposed to the Raft log. The actual one may be higher."""
        self.acked: list[int] = []
        """The sequences that were acked since the last proposal."""
        self.moved: set[int] = set()
        """The sequences that were reassigned to another queue member after their holder was proposed to the log."""

    @property
    def next_seq(self) -> int:
        return self.holders.last + 1

    @property
    def oldest(self) -> int:
        """The oldest pending sequence, or `next_seq` if none is pending, as of the last report of progress."""
        return self.holders.floor + 1

    def held_by(self, slot: int) -> int:
        return self.held[slot]

    def holder_of(self, seq: int) -> int | None:
        return self.holders.at(seq) or None

    def is_any_pending(self, first: int, last: int) -> bool:
        return self.holders.is_any_held(first, last)

    def skip_to(self, next_seq: int) -> None:
        self.holders.skip(next_seq - 1)

    def write_off(self, seq: int) -> bool:
        """Treat `seq` as acked, because a limit (B267) or `max_deliveries` ended it. Return whether it was pending."""
        slot = self.holders.take(seq)
        if slot:
            self.count(slot, -1)
            self.counts.pop(seq, None)
            self.forget(seq)
            self.acked.append(seq)
        return bool(slot)

    def count(self, slot: int, difference: int) -> None:
        """Adjust the number of pending messages that `slot` holds."""
        self.held[slot] += difference
        self.changed.add(slot)


Window = AckWindow | GroupWindow
"""The pending messages of a plain subscription or a queue group. The methods that both have mean the same."""

NO_WINDOW: Final = AckWindow(NO_CHANNEL, 0, 0, 1)
"""The placeholder for the window of a frame that is not an ack."""
