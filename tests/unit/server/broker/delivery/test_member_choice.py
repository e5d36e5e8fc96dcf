"""The choice of a queue member, compared with a reference that assigns one message at a time."""

from collections import defaultdict
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.broker.delivery.member_choice import Candidate, MemberChoice


@dataclass(eq=False)
class One:
    """A queue member in the reference model."""

    slot: int
    max_in_flight: int
    pending: int
    failing: bool


class Group:
    """A `MemberChoice` under test, together with a reference model that keeps the members in a plain list."""

    def __init__(self, specs):
        self.held, self.changed = defaultdict(int), set()
        self.choice = MemberChoice(self.held, self.changed)
        self.order = []
        for spec in specs:
            self.add(*spec)

    def add(self, max_in_flight, pending, failing):
        """Add a member in the lowest free slot."""
        slot = min(set(range(1, len(self.order) + 2)) - {one.slot for one in self.order})
        self.order.append(One(slot, max_in_flight, pending, failing))
        self.held[slot] = pending
        self.choice.add(Candidate(slot, max_in_flight))
        self.set_failing(self.order[-1], failing=failing)

    def set_failing(self, one, *, failing):
        one.failing = failing
        self.choice.set_failing(self.choice.members[one.slot], is_failing=failing)

    def by_the_rules(self, *, is_redelivery):
        """Return the slot of the next receiver, by a literal implementation of B305 to B309."""
        able = [one for one in self.order if one.pending < one.max_in_flight]
        healthy = [one for one in able if not one.failing]
        chosen = min(healthy, key=lambda one: one.pending) if healthy else (self.order if is_redelivery else able)[0]
        chosen.pending += 1
        if self.order[0] is chosen:
            self.order.append(self.order.pop(0))
        return chosen.slot

    def distribute(self, count):
        """Return the slots to which `MemberChoice` assigns the next `count` messages."""
        return [one.slot for one in self.choice.distribute(count)]


specs = st.tuples(st.integers(1, 12) | st.just(60), st.integers(0, 14), st.sampled_from([False, False, True]))
kinds = st.sampled_from(["new", "new", "new", "again", "ack", "level", "health", "leave", "join"])
steps = st.tuples(kinds, st.integers(1, 40), specs)


@pytest.mark.spec("B305-B309")
@given(st.lists(specs, min_size=1, max_size=6), st.lists(steps, min_size=1, max_size=30), st.booleans())
def test_assigning_messages_to_queue_members_in_batches_equals_assigning_them_one_at_a_time(members, steps, are_alike):
    alike = (members[0][0], 0, False)
    group = Group([alike] * len(members) if are_alike else members)
    choice = group.choice
    for kind, number, spec in steps:
        one = group.order[number % len(group.order)]
        if kind == "new":
            able = [one for one in group.order if one.pending < one.max_in_flight]
            room = sum(one.max_in_flight - one.pending for one in [one for one in able if not one.failing] or able)
            assert choice.capacity() == room
            wanted = min(room, number)
            assert group.distribute(wanted) == [group.by_the_rules(is_redelivery=False) for _ in range(wanted)]
        elif kind == "again":
            for chosen in choice.redistribute([one.slot] * one.pending):
                assert chosen.slot == group.by_the_rules(is_redelivery=True)
                one.pending -= 1
        elif kind == "ack":
            group.held[one.slot] = one.pending = one.pending // 2
            group.changed.add(one.slot)
        elif kind == "level":
            for one in group.order:
                group.held[one.slot] = one.pending = spec[1] // 5
                group.changed.add(one.slot)
        elif kind == "health":
            group.set_failing(one, failing=not one.failing)
        elif kind == "leave" and len(group.order) > 1:
            group.order.remove(one)
            choice.remove(one.slot)
        elif kind == "join":
            group.add(*(alike if are_alike and number % 4 else spec))
        assert [(slot, group.held[slot]) for slot in choice.members] == [(one.slot, one.pending) for one in group.order]


@pytest.mark.spec("B305")
def test_equally_loaded_members_are_served_round_robin():
    assert Group([(100, 0, False)] * 3).distribute(12) == [1, 2, 3] * 4


@pytest.mark.spec("B306")
def test_failing_members_are_chosen_only_when_no_healthy_one_has_room():
    group = Group([(10, 0, True), (3, 1, False), (10, 9, True)])
    assert group.choice.capacity() == 2
    assert group.distribute(2) == [2, 2]
    assert group.choice.capacity() == 11
    assert group.distribute(3) == [1, 3, 1]
