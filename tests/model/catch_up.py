"""A model of a member that is behind the leader's log, and catches up in its own store (O980).

There is one channel, and deleting it is like removing all its messages. Every event is one transaction, and every order
of events is explored. The simulation covers votes, the journal, block boundaries, damage and encryption.
"""

from collections import defaultdict, deque
from collections.abc import Iterator
from enum import Enum
from itertools import product
from typing import NamedTuple

RULES = frozenset({"flag", "make room", "compare", "both ends"})
ENTRIES = 6
OLDEST_LEADER = ENTRIES - 2
"""The lowest index at which a leader's store can end. The member's store is older."""

LEADERS = range(OLDEST_LEADER, ENTRIES + 1)

SMALL = 1
"""The most messages that a snapshot carries."""

History = dict[int, range]
"""The channel's sequences by the index of an entry."""


class Promise(Enum):
    """What must hold in every reachable world."""

    EXACT = "a store without the flag is exactly the state at its index"
    KEEPS = "the member keeps every message that it had, unless a committed entry removes it"
    ROOM = "the member needs room for its old messages or for those that leaders have meanwhile, but not for both"
    FINISHES = "the member catches up from any leader, even one that cannot commit without it"


class BrokenPromiseError(AssertionError):
    """`events` lead to a world in which `promise` does not hold."""

    def __init__(self, promise: Promise, events: tuple[str, ...]) -> None:
        super().__init__(f"after {', '.join(events)}, it is false that {promise.value}")
        self.promise = promise


class World(NamedTuple):
    """The stores of the leader and the member."""

    leader: int
    """The index of the leader's store. A new leader's can be lower."""
    index: int
    """The index of the member's records."""
    held: frozenset[int]
    """The sequences that the member has."""
    foreign: frozenset[int]
    """The held sequences whose messages belong to another history."""
    is_incomplete: bool = False
    snapshot: tuple[int, frozenset[int]] | None = None
    """The index and the sequences of the snapshot in transit."""


def histories() -> Iterator[History]:
    for entries in product(("append", "append at the limit", "purge"), repeat=ENTRIES):
        history = [range(1, 1)]
        for entry in entries:
            first, end = history[-1].start, history[-1].stop
            first += entry == "append at the limit" and first < end
            history.append(range(end, end) if entry == "purge" else range(first, end + 1))
        yield dict(enumerate(history))


def member_step(world: World, history: History, rules: frozenset[str]) -> tuple[str, World]:
    if world.snapshot:
        index, carried = world.snapshot
        held = (world.held | carried).intersection(history[index])
        return "install", World(world.leader, index, held, world.foreign & held)
    if "flag" in rules and not world.is_incomplete:
        return "flag", world._replace(is_incomplete=True)
    wanted = history[world.leader]
    removed = {seq for seq in world.held if seq < wanted.start}
    if "make room" in rules and removed:
        return "drop removed", world._replace(held=world.held - removed, foreign=world.foreign - removed)
    if "compare" in rules and max(world.held.intersection(wanted), default=0) in world.foreign:
        return "drop all", world._replace(held=frozenset(), foreign=frozenset())
    after = 0 if "both ends" in rules else max(world.held, default=0)
    lacking = frozenset(seq for seq in wanted if seq > after) - world.held
    if len(lacking) > SMALL:
        return "copy", world._replace(held=world.held | {min(lacking)})
    return "request", world._replace(snapshot=(world.leader, lacking))


def other_steps(world: World) -> Iterator[tuple[str, World]]:
    yield "crash", world._replace(snapshot=None)
    if world.leader < ENTRIES:
        yield "leader applies", world._replace(leader=world.leader + 1)
    if world.leader > OLDEST_LEADER:
        yield "new leader", world._replace(leader=world.leader - 1, snapshot=None)


def broken_promise(world: World, start: World, history: History) -> Promise | None:
    is_mixed = world.foreign and world.index != start.index
    if not world.is_incomplete and (is_mixed or world.held != set(history[world.index])):
        return Promise.EXACT
    if start.foreign:
        return None
    if (start.held - world.held).intersection(history[ENTRIES]):
        return Promise.KEEPS
    recent = set().union(*(history[index] for index in LEADERS))
    return Promise.ROOM if len(world.held) > max(len(start.held), len(recent)) else None


def explore_from(start: World, history: History, rules: frozenset[str]) -> int:
    paths: dict[World, tuple[str, ...]] = {start: ()}
    predecessors = defaultdict(set)  # only by the member's own steps, which must suffice to finish
    pending = deque([start])
    while pending:
        world = pending.popleft()
        if promise := broken_promise(world, start, history):
            raise BrokenPromiseError(promise, paths[world])
        own = member_step(world, history, rules)
        predecessors[own[1]].add(world)
        for event, after in (own, *other_steps(world)):
            if after not in paths:
                paths[after] = (*paths[world], event)
                pending.append(after)
    finishing = {world for world in paths if not world.is_incomplete and world.index == world.leader}
    pending += finishing
    while pending:
        new = predecessors[pending.popleft()] - finishing
        finishing |= new
        pending += new
    for world, events in paths.items():
        if world not in finishing:
            raise BrokenPromiseError(Promise.FINISHES, events)
    return len(paths)


def explore(rules: frozenset[str] = RULES) -> int:
    """Check every world that a member with these rules can reach, and count them. Raises BrokenPromiseError."""
    cases = {}  # histories that differ only at entries which no store ends with are equivalent
    for history, index in product(histories(), range(OLDEST_LEADER)):
        held = history[index]
        for common in range(len(held) + 1):
            start = World(OLDEST_LEADER, index, frozenset(held), frozenset(held[common:]))
            cases[start, *((history[one].start, history[one].stop) for one in LEADERS)] = start, history
    simplest_first = sorted(cases.values(), key=lambda case: len(case[0].foreign))
    return sum(explore_from(start, history, rules) for start, history in simplest_first)
