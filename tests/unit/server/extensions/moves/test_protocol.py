"""Explores every run of the real table for one channel and two cluster groups (O476).

The network keeps each message for ever, and may deliver it at any time and any number of times, or never. An action
is one log entry, so a leader that crashes has either committed it or not. It also forgets whether its copy has
caught up, which only decides between FETCH and RELEASE. The model always sends both, so it includes every crash.
"""

from collections import deque
from collections.abc import Callable, Iterator
from functools import cache
from typing import NamedTuple

import pytest

from server.extensions.moves.donor import Donor
from server.extensions.moves.protocol import TABLE, MoveEvent, MoveFacts, MoveId, MoveStage, stage_of
from server.extensions.moves.recipient import Recipient

GROUPS = ("us", "eu")
ATTEMPTS_MAX = 3
"""Enough to cancel a move, offer it again and move back, or to move there, back and there again."""

Table = dict[tuple[MoveStage, MoveEvent], str]
StageOf = Callable[[MoveId, str, MoveFacts], MoveStage]


class Group(NamedTuple):
    name: str
    record: MoveFacts
    data: str = ""
    """The stored messages, one letter each."""

    @property
    def is_owner(self) -> bool:
        return (self.record.home or GROUPS[0]) == self.name

    def logged(self, **changes: object) -> Group:
        return self._replace(record=self.record._replace(**changes))

    def emptied(self) -> Group:
        return Group(self.name, self.record._replace(is_stored=False, move=None))


class Message(NamedTuple):
    to: str
    move: MoveId
    event: MoveEvent
    position: int = 0
    data: str = ""


class World(NamedTuple):
    groups: tuple[Group, ...]
    acknowledged: str = "a"
    """What the owner must have."""
    attempts: int = 0
    may_change: bool = True
    """Whether the channel may still get a message, or be deleted and created again."""
    network: frozenset[Message] = frozenset()

    def owners(self) -> list[Group]:
        found = [one for one in self.groups if one.is_owner]
        assert len(found) <= 1, f"two owners in {self}"
        return found

    def having(self, group: Group) -> World:
        return self._replace(groups=tuple(group if one.name == group.name else one for one in self.groups))


def act(action: str, group: Group, got: Message) -> tuple[Group, MoveEvent | None]:
    """Return the cluster group after an action, and the message that it sends."""
    move, continues = got.move, got.position == len(group.data)
    match action:
        case "log_offer":
            return group.logged(move=move), None
        case "log_withdrawal":
            return group.logged(move=None), None
        case "log_release":
            return group.logged(home=move.recipient, epoch=move.epoch), None
        case "log_deletion" | "log_discard":
            return group.emptied(), None
        case "log_copy":
            return group.emptied().logged(is_stored=True, move=move), None
        case "log_messages" if continues:
            return group._replace(data=group.data + got.data), None
        case "log_adoption" if continues:
            return group.logged(home=group.name, epoch=move.epoch, move=None), None
    return group, {
        "send_offer": MoveEvent.OFFER,
        "send_messages": MoveEvent.MESSAGES,
        "send_rest": MoveEvent.HANDOVER if continues else MoveEvent.MESSAGES,
        "send_gone": MoveEvent.GONE,
        "send_request": MoveEvent.FETCH,
        "send_adopted": MoveEvent.ADOPTED,
    }.get(action)


class Explorer:
    def __init__(self, table: Table, stage: StageOf) -> None:
        self.table, self.stage, self.used = table, stage, set[tuple[MoveStage, MoveEvent]]()
        self.handle = cache(self._handle)

    def _handle(self, group: Group, got: Message) -> tuple[Group, frozenset[Message]]:
        key = (self.stage(got.move, group.name, group.record), got.event)
        if key not in self.table:
            return group, frozenset()
        self.used.add(key)
        after, event = act(self.table[key], group, got)
        if event is None:
            return after, frozenset()
        sent = Message(GROUPS[group.name == GROUPS[0]], got.move, event)
        if event is MoveEvent.FETCH:
            return after, frozenset(
                sent._replace(event=one, position=len(group.data)) for one in (event, MoveEvent.RELEASE)
            )
        if event in (MoveEvent.MESSAGES, MoveEvent.HANDOVER):
            sent = sent._replace(position=got.position, data=group.data[got.position :])
        return after, frozenset([sent])

    def deliver(self, world: World, message: Message) -> World:
        group = world.groups[GROUPS.index(message.to)]
        after, sent = self.handle(group, message)
        if after != group:
            world = world.having(after)
        return world if sent <= world.network else world._replace(network=world.network | sent)

    def timers(self, world: World) -> list[Message]:
        return [Message(one.name, one.record.move, MoveEvent.TIMER) for one in world.groups if one.record.move]

    def saturated(self, world: World) -> World:
        """Add every message that can be sent without a change of state. More messages only allow more runs."""
        new = [*self.timers(world), *world.network]
        network = set(world.network)
        while new:
            message = new.pop()
            sent = self.handle(world.groups[GROUPS.index(message.to)], message)[1]
            new += sent - network
            network |= sent
        return world._replace(network=frozenset(network))

    def successors(self, world: World) -> Iterator[World]:
        for message in world.network:
            yield self.deliver(world, message)
        for group, other in zip(world.groups, reversed(GROUPS), strict=True):
            if (move := group.record.move) is not None:
                for event in (MoveEvent.CANCEL, MoveEvent.REFUSED):  # a refusal can have any cause, at any time
                    yield self.deliver(world, Message(group.name, move, event))
            if not group.is_owner:
                continue
            if move is None and world.attempts < ATTEMPTS_MAX:
                begun = MoveId("foo", group.record.epoch + 1, group.name, other, world.attempts + 1)
                yield self.deliver(world, Message(group.name, begun, MoveEvent.START))._replace(attempts=begun.attempt)
            if world.may_change:
                yield world.having(group._replace(data="ab"))._replace(acknowledged="ab", may_change=False)
                recreated = group.logged(move=None)._replace(data="c")
                yield world.having(recreated)._replace(acknowledged="c", may_change=False)

    def check_recovery(self, groups: tuple[Group, ...]) -> None:
        """Assert that, without further faults, one cluster group ends up with the whole channel."""
        world = World(groups)
        for _ in range(12):
            messages, world = [*sorted(world.network), *self.timers(world)], world._replace(network=frozenset())
            for message in messages:
                world = self.deliver(world, message)
        found = sorted((one.is_owner, one.record.is_stored, one.record.move is None) for one in world.groups)
        assert world.owners(), f"no recovery from {groups}"
        assert found == [(False, False, True), (True, True, True)], f"no recovery from {groups}"

    def explore(self) -> int:
        """Check every reachable state, and return their number."""
        nothing = MoveFacts("", 0, is_stored=False, move=None)
        first = World((Group("us", nothing._replace(is_stored=True), "a"), Group("eu", nothing)))
        seen, unexplored, recover = {first}, deque([first]), cache(self.check_recovery)
        while unexplored:
            world = unexplored.popleft()
            assert all(one.data == world.acknowledged for one in world.owners()), f"wrong messages in {world}"
            recover(world.groups)
            for following in set(self.successors(world)) - {world}:
                if (saturated := self.saturated(following)) not in seen:
                    seen.add(saturated)
                    unexplored.append(saturated)
        return len(seen)


@pytest.mark.slow
def test_never_two_owners_and_never_none_once_the_faults_end() -> None:
    explorer = Explorer(TABLE, stage_of)
    assert explorer.explore() > 10_000
    assert {action for key, action in TABLE.items() if key not in explorer.used} <= {
        "note_progress",  # these change nothing that is replicated
        "cut_clients",
        "log_withdrawal",  # after ADOPTED, which takes a restore
    }


def test_each_action_is_a_method_of_its_side() -> None:
    for (stage, _), action in TABLE.items():
        assert hasattr(
            Donor if stage in (MoveStage.NO_OFFER, MoveStage.OFFERED, MoveStage.RELEASED) else Recipient, action
        )


@pytest.mark.parametrize(
    ("stage", "event", "action", "violation"),
    [
        (MoveStage.OFFERED, MoveEvent.RELEASE, "send_rest", "two owners"),
        (MoveStage.RELEASED, MoveEvent.CANCEL, "log_withdrawal", "no recovery"),
        (MoveStage.RELEASED, MoveEvent.REFUSED, "log_deletion", "no recovery"),
        (MoveStage.RELEASED, MoveEvent.TIMER, "note_progress", "no recovery"),
        (MoveStage.NO_OFFER, MoveEvent.RELEASE, "log_release", "no recovery"),
        (MoveStage.COPYING, MoveEvent.OFFER, "send_adopted", "no recovery"),
        (MoveStage.COPYING, MoveEvent.GONE, "note_progress", "no recovery"),
        (MoveStage.ADOPTED, MoveEvent.OFFER, "log_copy", "no recovery|wrong messages"),
    ],
)
def test_a_wrong_transition_is_found(stage: MoveStage, event: MoveEvent, action: str, violation: str) -> None:
    with pytest.raises(AssertionError, match=violation):
        Explorer(TABLE | {(stage, event): action}, stage_of).explore()


def test_model_checker_detects_a_planted_bug_that_confuses_two_attempts_to_move_a_channel() -> None:
    """With that bug, the recipient would adopt the copy of a deleted channel instead of the recreated channel."""

    def confused(move: MoveId, group: str, record: MoveFacts) -> MoveStage:
        return stage_of(move._replace(attempt=record.move.attempt) if record.move else move, group, record)

    with pytest.raises(AssertionError, match=r"wrong messages|no recovery"):
        Explorer(TABLE, confused).explore()
