"""Derives a round's configuration and the operator's steps from its seed. This module is pure."""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

TOPOLOGIES: Final = {"standalone": 9, "single": 5, "snapshot": 2, "three": 4}
"""The weight of each topology. `single` is a one-node cluster, and `snapshot` is one that has a Raft snapshot."""

STEPS: Final = {
    "original": {"switch": "taken-over", "partial": "mixed", "import": "ours", "beside": "original"},
    "mixed": {"last": "taken-over", "export": "original"},
    "taken-over": {
        "mistake": "taken-over",
        "undo": "original",
        "finish": "ours",
        "remove": "ours",
        "restore-in-place": "restored",
        "restore": "ours",
        "export": "original",
    },
    "restored": {"mistake": "restored", "finish": "ours", "export": "original"},
    "ours": {"mistake": "ours", "restore": "ours", "export": "original"},
}
"""The steps that are possible in each state, and the state that each leads to. `steps.Round` describes the steps."""

WEIGHTS: Final = {"switch": 4, "partial": 3, "import": 2, "mistake": 3, "export": 2, "restore-in-place": 2}
"""The weights of the steps that are chosen more often than the others."""


@dataclass(frozen=True, slots=True)
class Setup:
    """The configuration that both servers run with."""

    topology: str
    is_encrypted: bool = False
    has_limits: bool = False
    has_inactivity: bool = False
    has_fds_limit: bool = False
    has_small_files: bool = False
    has_random_subjects: bool = False
    has_generated_id: bool = False
    replaces_durables: bool = False

    def __str__(self) -> str:
        flags = [name.partition("_")[2] for name in self.__slots__ if getattr(self, name) is True]
        return f"{self.topology} ({', '.join(flags)})" if flags else self.topology

    @property
    def is_clustered(self) -> bool:
        return self.topology != "standalone"


WITH_SNAPSHOT: Final = Setup("snapshot", has_limits=True, has_inactivity=True)
"""The setup of rounds with a snapshot. They continue a recording, because the original's first one takes minutes."""


def choose_setup(seed: int, topology: str | None = None) -> Setup:
    chance = random.Random(f"setup {seed}")
    drawn = chance.choices(list(TOPOLOGIES), list(TOPOLOGIES.values()))[0]
    topology = topology or drawn
    if topology == "snapshot":
        return WITH_SNAPSHOT
    return Setup(
        topology,
        is_encrypted=chance.random() < 0.25,
        has_limits=chance.random() < 0.5,
        has_inactivity=chance.random() < 0.3,
        has_fds_limit=chance.random() < 0.4,
        has_small_files=chance.random() < 0.3,
        has_random_subjects=chance.random() < 0.4 and topology == "standalone",
        has_generated_id=chance.random() < 0.5 and topology == "single",
        replaces_durables=chance.random() < 0.15,
    )


def possible_steps(setup: Setup, state: str) -> list[str]:
    excluded = {"partial": setup.topology != "three"}
    return [step for step in STEPS[state] if not excluded.get(step)]


def choose_steps(seed: int, setup: Setup) -> list[str]:
    chance = random.Random(f"steps {seed}")
    steps, state = [], "original"
    for _ in range(chance.randint(3, 4)):
        possible = [step for step in possible_steps(setup, state) if [step] != steps[-1:]]
        steps += chance.choices(possible, [WEIGHTS.get(step, 1) for step in possible])
        state = STEPS[state][steps[-1]]
    return steps


def check_steps(setup: Setup, steps: Sequence[str]) -> None:
    """Raise ValueError unless each step is possible after the steps before it."""
    state = "original"
    for step in steps:
        if step not in (possible := possible_steps(setup, state)):
            raise ValueError(f"{step!r} is not possible at its position with {setup}, allowed: {', '.join(possible)}")
        state = STEPS[state][step]
