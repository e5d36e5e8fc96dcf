"""Compares the record of which queue member holds each sequence with a plain dictionary."""

import random
import struct
from array import array
from itertools import cycle

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from store.entries import holders as holders_module
from store.entries.holders import SLOT_MAX, Holders

slot_numbers = st.one_of(st.integers(0, 3), st.integers(0, SLOT_MAX))


class HoldersMachine(RuleBasedStateMachine):
    """Compares `Holders` with a dictionary that maps each sequence above the ack floor to its slot."""

    def __init__(self):
        super().__init__()
        self.holders = Holders(5)
        self.floor, self.last = 5, 5
        self.slots: dict[int, int] = {}

    @rule(slots=st.lists(slot_numbers, max_size=30))
    def append(self, slots):
        self.holders.append(array("H", slots))
        self.slots |= dict(enumerate(slots, self.last + 1))
        self.last += len(slots)

    @initialize()
    def start(self):
        """Make the pages tiny, so that short histories cross page boundaries."""
        self.patches = pytest.MonkeyPatch()
        for name, value in (("DENSE_WINDOW", 8), ("PAGE", 4), ("SEARCH_MAX", 2)):
            self.patches.setattr(holders_module, name, value)

    def teardown(self):
        if hasattr(self, "patches"):
            self.patches.undo()

    @rule(count=st.integers(0, 30))
    def skip(self, count):
        self.holders.skip(self.last + count)
        self.slots |= dict.fromkeys(range(self.last + 1, self.last + count + 1), 0)
        self.last += count

    @precondition(lambda self: self.slots)
    @rule(data=st.data(), slot=slot_numbers)
    def put(self, data, slot):
        seq = data.draw(st.sampled_from(sorted(self.slots)))
        self.holders.put(seq, slot)
        self.slots[seq] = slot if self.slots[seq] else 0

    @rule(data=st.data())
    def take(self, data):
        seq = data.draw(st.integers(0, self.last + 3))
        assert self.holders.take(seq) == self.slots.get(seq, 0)
        if seq in self.slots:
            self.slots[seq] = 0

    @rule(data=st.data(), slot=st.integers(1, 3))
    def take_held(self, data, slot):
        """Check that `take_held` stops at a sequence that is repeated, not pending, or held by another member."""
        own = [seq for seq, held in self.slots.items() if held == slot]
        seqs = data.draw(st.lists(st.sampled_from(own or [0]) | st.integers(0, self.last + 9), max_size=6))
        taken = 0
        while taken < len(seqs) and self.slots.get(seqs[taken]) == slot:
            self.slots[seqs[taken]] = 0
            taken += 1
        assert self.holders.take_held(seqs, slot) == taken

    @rule(slot=st.integers(1, 3))
    def give(self, slot):
        seqs = self.holders.held()[::2]
        self.holders.assign(seqs, slot)
        self.slots |= dict.fromkeys(seqs, slot)

    @rule()
    def encode(self):
        """Pages that were encoded before must not be served from the cache once they have changed."""
        held = {seq: slot for seq, slot in self.slots.items() if slot}
        older = [seq for seq in held if seq <= self.last - 8]
        first = min(held.keys() - set(older), default=self.last + 1)
        slots = [held.get(seq, 0) for seq in (*older, *range(first, self.last + 1))]
        expected = struct.pack(f"<QI{len(older)}Q{len(slots)}H", self.last, len(older), *older, *slots)
        assert self.holders.encode() == expected
        assert Holders.decode(expected).held() == list(held)

    @rule(data=st.data())
    def advance(self, data):
        floor = data.draw(st.integers(0, self.last))
        self.holders.advance(floor)
        self.floor = max(floor, self.floor)
        while self.floor < self.last and not self.slots[self.floor + 1]:
            self.floor += 1
        self.slots = {seq: slot for seq, slot in self.slots.items() if seq > self.floor}

    @rule(slot=st.integers(1, SLOT_MAX))
    def assign_all(self, slot):
        self.holders.assign_all(slot)
        self.slots = {seq: slot if held else 0 for seq, held in self.slots.items()}

    @rule(data=st.data(), others=st.lists(st.integers(1, SLOT_MAX), min_size=1, max_size=4))
    def redistribute(self, data, others):
        slot = data.draw(st.sampled_from(sorted({1, 256, *self.slots.values()} - {0})))
        others = [one for one in others if one != slot] or [slot % SLOT_MAX + 1]
        seqs = [seq for seq, held in self.slots.items() if held == slot]
        assert self.holders.redistribute(slot, others) == bool(seqs)
        self.slots |= {seq: others[number % len(others)] for number, seq in enumerate(seqs)}

    @rule()
    def copy(self):
        """Check that a copy is equal, and that its ack floor has advanced as far as possible."""
        while self.floor < self.last and not self.slots[self.floor + 1]:
            self.floor += 1
        self.slots = {seq: slot for seq, slot in self.slots.items() if seq > self.floor}
        copied = self.holders.copy()
        assert copied == self.holders
        self.holders = copied

    @invariant()
    def agrees(self):
        holders = self.holders
        assert (holders.floor, holders.last) == (self.floor, self.last)
        held = {seq: slot for seq, slot in self.slots.items() if slot}
        assert holders.held() == list(held)
        assert {seq: holders.at(seq) for seq in range(self.last + 3) if holders.at(seq)} == held
        for slot in {1, 2, *held.values()}:
            mine = [seq for seq, one in held.items() if one == slot]
            assert holders.held_by([slot])[slot] == holders.held_by([slot, 1, 2])[slot] == mine
            assert holders.counts().get(slot, 0) == len(mine)
        first, last = self.floor + 3, self.last - 3
        assert holders.is_any_held(first, last) == any(first <= seq <= last for seq in held)
        seq = self.floor + 1 + (self.last - self.floor) // 2
        sent = array("H", holders.slots_from(seq))
        assert [one for one in held if one >= seq] == [one for one, slot in enumerate(sent, seq) if slot]


TestHolders = pytest.mark.slow(HoldersMachine.TestCase)


@pytest.mark.spec("B313", "B316")
@pytest.mark.parametrize("copies", [1, 10, 300])
def test_messages_are_reassigned_correctly_on_full_size_pages(copies):
    slots = random.Random(copies).choices([0, 256, 257, SLOT_MAX] * copies + [1] * 10, k=20_000)
    held = {seq: slot for seq, slot in enumerate(slots, 1) if slot}
    holders = Holders.of(len(slots), held)
    holders.encode()
    assert holders.redistribute(1, [257, 2, 256])
    held |= zip([seq for seq in held if held[seq] == 1], cycle([257, 2, 256]))
    assert holders == Holders.of(len(slots), held)
    holders.assign_all(SLOT_MAX)
    assert holders == Holders.of(len(slots), dict.fromkeys(held, SLOT_MAX))


@given(st.lists(st.tuples(st.integers(0, 40), st.integers(0, 20)), max_size=10))
def test_floor_stops_at_the_first_held_sequence_across_page_boundaries(steps):
    holders, held = Holders(0), []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(holders_module, "PAGE", 4)
        for acked, pending in steps:
            holders.skip(holders.last + acked)
            held += range(holders.last + 1, holders.last + 1 + pending)
            holders.append(array("H", [1] * pending))
            for seq in held[: pending // 2 + 1]:
                holders.put(seq, 0)
            held = held[pending // 2 + 1 :]
            holders.advance()
            assert holders.floor == (held[0] - 1 if held else holders.last)
            assert holders.held() == held


def test_record_of_which_queue_member_holds_each_message_has_a_fixed_encoding():
    """The record is stored on disk, so its bytes must not change between releases.

    It consists of a header with the last sequence sent, a list of old pending messages (empty here), and a two-byte
    member number for each recent message.
    """
    holders = Holders(7)
    assert holders.encode() == bytes([7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
    holders.append(array("H", [0, 1, 256, 0, 258, 0]))
    newest = bytes([1, 0, 0, 1, 0, 0, 2, 1, 0, 0])
    assert holders.encode() == bytes([13, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]) + newest
    assert holders.slots_from(10) == bytes([0, 1, 0, 0, 2, 1])
    holders.put(12, 256)
    assert holders.slots_from(12) == bytes([0, 1])
    for damaged in (b"abc", holders.encode()[:-1], bytes([7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 1])):
        with pytest.raises((ValueError, struct.error)):
            Holders.decode(damaged)


@pytest.mark.slow
def test_pending_sequences_are_counted_across_pages():
    held = {1: 1, 255: 256, 256: 2, 257: 1, 1000: 3}
    holders = Holders.of(1200, held)
    assert all(holders.count_below(end) == sum(seq < end for seq in held) for end in range(1300))


@pytest.mark.spec("B394", "B415")
def test_one_message_that_is_never_acked_does_not_make_the_state_grow():
    holders = Holders(0)
    sizes = []
    for first in range(1, 2_000_000, 10_000):
        holders.append(array("H", [1, 2] * 5_000))
        for seq in range(first + (first == 1), first + 10_000):
            holders.put(seq, 0)
        holders.advance()
        sizes.append(len(holders.encode()))
    assert (holders.floor, holders.held(), holders.at(1)) == (0, [1], 1)
    assert max(sizes) < 100
    assert holders.copy() == holders
    holders.put(1, 0)
    holders.advance()
    assert holders.floor == holders.last == 2_000_000


def test_unacked_message_takes_under_ten_bytes_on_disk():
    holders = Holders(0)
    for _ in range(100):
        holders.append(array("H", [1]) * 1000)
    assert len(holders.encode()) < 1_000_000
    assert holders.held_by([1])[1] == list(range(1, 100_001))
    assert holders.counts() == {1: 100_000}
