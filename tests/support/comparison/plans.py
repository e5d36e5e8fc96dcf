"""Expands a seed into a plan: a topology, the channels' settings, and what operators and clients do. Pure.

Each channel has its own settings and traffic, so that one set of processes tries several histories.
"""

import json
import random
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Final

CHANNELS: Final = tuple(f"c{number}" for number in range(1, 13))
DURABLES: Final = ("d:workers", "d:mail", "audit")
"""The names of two durable queue groups and a durable subscription, as `keep_for` spells them."""
LIMITS: Final = (0, 4, 8, 8, 100)
"""The values of `max_msgs`. No plan reaches the last one.

Release 0.7.0 trims a crowded queue by quarters in the background. Above 8, what remains would depend on timing.
"""
PLAIN_EVERY: Final = 7
"""One seed in this many has no work queue, because a single queue changes how a cluster treats its plain channels."""
ROUNDS: Final = 3
"""The number of operator actions that are followed by traffic."""


class Topology(StrEnum):
    STANDALONE = "standalone server"
    FT = "FT pair"
    CLUSTER = "cluster"


class Action(StrEnum):
    PUBLISH = "publish"
    WORK = "work"
    READ = "read every message"
    RELOAD = "reload"
    ROLLING_RESTART = "rolling restart"
    KILL = "kill and restart all nodes"
    ABORT = "abort and restart all nodes"
    PURGE = "purge"
    LOSE_LEADER = "lose the serving node"
    LOSE_FOLLOWER = "lose a follower or standby"
    BRING_BACK = "bring the lost node back"
    REPLACE = "replace the leader with an empty node"
    OUTDATED_LEADER = "let a node with outdated, low limits lead for a moment"
    BACK_UP = "back up"
    RESTORE = "restore the backup"
    COPY = "copy the directories"
    COPY_NONEMPTY = "copy the directories without empty files"
    ROLL_BACK = "replace the directories with the copy"
    COPY_OVER = "write the copy over the directories"


CHANGES: Final = (Action.RELOAD, Action.ROLLING_RESTART)
LOSSES: Final = (Action.LOSE_LEADER, Action.LOSE_FOLLOWER)
COPIES: Final = (Action.COPY, Action.COPY_NONEMPTY)
REWINDS: Final = (Action.RESTORE, Action.ROLL_BACK, Action.COPY_OVER)
"""The actions that return to earlier data. They start all nodes, including a lost one."""


@dataclass(frozen=True, slots=True)
class Settings:
    """A channel's entry in `store_limits`. The defaults describe an unlimited plain channel."""

    max_msgs: int = 0
    remove_acked: bool = False
    refuse_when_full: bool = False
    min_age: str = ""
    keep_for: tuple[str, ...] = ()

    @property
    def is_work_queue(self) -> bool:
        return self.remove_acked or self.refuse_when_full

    def __str__(self) -> str:
        entries = [f"{key}: {json.dumps(value)}" for key, value in asdict(self).items() if value or key == "max_msgs"]
        return f"{{ {', '.join(entries)} }}"


@dataclass(frozen=True, slots=True)
class Worker:
    """A durable that subscribes, receives all that the server has for it, and leaves."""

    name: str
    starts_at_first: bool = True
    acks: bool = True
    unsubscribes: bool = False

    def __str__(self) -> str:
        start = "all" if self.starts_at_first else "new"
        acks = "all" if self.acks else "none"
        end = "unsubscribes" if self.unsubscribes else "closes"
        return f"{self.name} asks for {start} messages, acks {acks}, {end}"


@dataclass(frozen=True, slots=True)
class Step:
    """One action. The keys of its arguments are channels."""

    action: Action
    settings: Mapping[str, Settings] = field(default_factory=dict)
    counts: Mapping[str, int] = field(default_factory=dict)
    """The number of messages to publish, or to keep in a purge."""
    workers: Mapping[str, Worker] = field(default_factory=dict)

    def describe(self, channel: str) -> str:
        for arguments in (self.settings, self.counts, self.workers):
            if channel in arguments:
                return f"{self.action}: {arguments[channel]}"
        return self.action


@dataclass(frozen=True, slots=True)
class Plan:
    topology: Topology
    settings: Mapping[str, Settings]
    steps: tuple[Step, ...]


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed, which depends on nothing else."""
    chance = random.Random(seed)
    topology = chance.choice([*Topology, Topology.CLUSTER])
    initial = {channel: _settings(chance) for channel in CHANNELS}
    settings = initial
    steps = [_publish(chance), _work(chance)]
    for _ in range(ROUNDS):
        action = chance.choice(_possible_actions(topology, steps))
        if action in LOSSES:
            steps.append(Step(action))
            action = chance.choice(_possible_actions(topology, steps))
        if action in CHANGES:
            settings = {channel: _changed(old, chance) for channel, old in settings.items()}
            steps.append(Step(action, settings=settings))
        elif action is Action.PURGE:
            steps.append(Step(action, counts={channel: chance.randrange(4) for channel in chance.sample(CHANNELS, 3)}))
        else:
            steps.append(Step(action))
        steps += chance.sample([_publish(chance), _work(chance)], 2)
    rewinds = _possible_rewinds(steps)
    if rewinds:  # a copy tests little unless it is used
        steps.append(Step(chance.choice(rewinds)))
    steps.append(_publish(chance))
    if topology is Topology.CLUSTER:
        steps.append(Step(Action.OUTDATED_LEADER))
    steps.append(Step(Action.READ))
    if seed % PLAIN_EVERY == 0:
        initial, steps = _plain(initial), [replace(step, settings=_plain(step.settings)) for step in steps]
    return Plan(topology, initial, tuple(steps))


def _plain(settings: Mapping[str, Settings]) -> dict[str, Settings]:
    return {channel: Settings(max_msgs=one.max_msgs) for channel, one in settings.items()}


def is_node_down(steps: Sequence[Step]) -> bool:
    """Return whether a lost node is still down after these steps."""
    for step in reversed(steps):
        if step.action in (*LOSSES, *REWINDS, Action.BRING_BACK):
            return step.action in LOSSES
    return False


def _possible_actions(topology: Topology, steps: Sequence[Step]) -> list[Action]:
    """Return what an operator can do after `steps` without losing the quorum. Repetitions are weights."""
    actions = [*CHANGES * 4, Action.KILL, Action.ABORT, Action.PURGE]
    actions += _possible_rewinds(steps) or [Action.BACK_UP, *COPIES]
    if is_node_down(steps):
        return [*actions, Action.BRING_BACK, Action.BRING_BACK]
    if topology is not Topology.STANDALONE:
        actions += LOSSES * 2
    if topology is Topology.CLUSTER:
        actions.append(Action.REPLACE)
    return actions


def _possible_rewinds(steps: Sequence[Step]) -> list[Action]:
    """Return the uses of a copy or backup that `steps` have made and not used yet."""
    actions: list[Action] = []
    for step in steps:
        if step.action in REWINDS:
            actions = []
        elif step.action is Action.BACK_UP:
            actions = [Action.RESTORE]
        elif step.action in COPIES:
            actions = [Action.ROLL_BACK, Action.COPY_OVER]
        elif step.action is Action.REPLACE and Action.COPY_OVER in actions:
            actions.remove(Action.COPY_OVER)  # it would mix the files of two nodes
    return actions


def _settings(chance: random.Random) -> Settings:
    settings = Settings(
        max_msgs=chance.choice(LIMITS),
        remove_acked=chance.random() < 0.55,
        refuse_when_full=chance.random() < 0.65,
        min_age=chance.choice(["", "", "", "24h"]),
        keep_for=tuple(sorted(chance.sample(DURABLES, chance.choice([0, 0, 1, 1, 2])))),
    )
    return _valid(settings)


def _changed(old: Settings, chance: random.Random) -> Settings:
    """Draw some of the settings again."""
    drawn = asdict(_settings(chance))
    changes = {key: value for key, value in drawn.items() if chance.random() < 0.5}
    return _valid(replace(old, **changes))


def _valid(settings: Settings) -> Settings:
    """Drop the settings that depend on one that is off."""
    if not settings.max_msgs:
        settings = replace(settings, refuse_when_full=False)
    if not settings.remove_acked:
        settings = replace(settings, min_age="")
    if not settings.is_work_queue:
        settings = replace(settings, keep_for=())
    return settings


def _publish(chance: random.Random) -> Step:
    return Step(Action.PUBLISH, counts={channel: chance.randint(1, 5) for channel in CHANNELS})


def _work(chance: random.Random) -> Step:
    workers = {
        channel: Worker(
            name=chance.choice(DURABLES),
            starts_at_first=chance.random() < 0.6,
            acks=chance.random() < 0.65,
            unsubscribes=chance.random() < 0.35,
        )
        for channel in CHANNELS
    }
    return Step(Action.WORK, workers=workers)
