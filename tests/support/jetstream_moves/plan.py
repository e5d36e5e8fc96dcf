"""Draws the moves and kills of one round from its seed. Pure."""

import random
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from tests.support.jetstream_moves.checker import DURABLES, PUBLISHERS

SERVERS: Final = ("leader", "follower", "nats", "jetstream")
"""The servers to kill. `nats` is a NATS server that the nodes use, and `jetstream` one that stores the stream."""

VICTIMS: Final = (*SERVERS, "command")

QUIET_S: Final = 1.0
"""The time for which `move-publishers --back` watches the stream before it changes anything (O1322)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Move:
    """One step of a round: a move, and the kills that accompany it."""

    subject: str
    """PUBLISHERS, or the name of a durable."""
    is_back: bool
    server: str = ""
    """The server to kill, or ""."""
    kills_command: bool = False
    moment: str = "request"
    """The kills follow the command's `start`, the `request` that makes its change, or its successful `exit`."""
    delay_s: float = 0.0
    downtime_s: float = 0.0
    stops_late: bool = False
    """Whether the STAN publisher runs until its move has succeeded."""
    starts_early: bool = False
    """Whether the JetStream publisher starts before its move, and so blocks the mirror."""
    replaces: bool = False
    """Whether the operator chooses `--replace` instead of `--adopt` for a consumer that exists."""
    resets: bool = False
    """Whether the operator runs the `durables reset` that `--back` suggests."""
    is_hurried: bool = False
    """Whether the next move begins before the workers have caught up."""

    def __str__(self) -> str:
        victims = "+".join(filter(None, (self.server, "command" * self.kills_command)))
        kills = f" ({victims} at {self.moment})" if victims else ""
        return f"{self.subject}{' back' * self.is_back}{' early' * self.starts_early}{kills}"


def plan(seed: int, count: int, without: Collection[str] = ()) -> list[Move]:
    """Return `count` moves that spare the victims in `without`. Each subject moves forward and back in turn."""
    chance = random.Random(seed)
    moved: set[str] = set()
    moves = []
    for _ in range(count):
        subject = chance.choice((PUBLISHERS, PUBLISHERS, *DURABLES))
        moves.append(_move(chance, subject, without, is_back=subject in moved))
        moved ^= {subject}
    return moves


def _move(chance: random.Random, subject: str, without: Collection[str], *, is_back: bool) -> Move:
    server = chance.choice([name for name in ("", "leader", *SERVERS) if name not in without])
    moment = chance.choice(("start", "request", "request", "request", "exit"))
    kills_command = chance.random() < (0.3 if server else 0.8) and moment != "exit" and "command" not in without

    # The steps of a request take from a millisecond to some tenths of a second.
    delay_s = 10 ** chance.uniform(-3, -0.5)
    if subject == PUBLISHERS and is_back and moment == "request" and chance.random() < 0.7:
        delay_s += QUIET_S

    is_switch = subject == PUBLISHERS and not is_back
    return Move(
        subject=subject,
        is_back=is_back,
        server=server,
        kills_command=kills_command,
        moment=moment,
        delay_s=delay_s,
        downtime_s=chance.choice((0.0, 0.0, 2.0)),
        stops_late=is_switch and chance.random() < 0.6,
        starts_early=is_switch and chance.random() < 0.3,
        replaces=chance.random() < 0.5,
        resets=chance.random() < 0.5,
        is_hurried=chance.random() < 0.3,
    )
