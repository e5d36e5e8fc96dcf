"""Faults during channel moves: leader changes, brief lease lapses, broken connections and slow leaders."""

from collections.abc import Mapping
from typing import Final

from tests.simulation.moves.group import Ending, Group
from tests.simulation.moves.stan import World

ELECTION_S: Final = 0.25
"""The minimum duration of an election, in seconds. It exceeds the latency of the last leader's messages."""

LAG_S: Final = 0.2
"""The maximum delay of a slow link between two NATS servers, in seconds. A later message may be stored twice."""


class Faults:
    """The faults of one seed. Each reports the period in which acks may be lost."""

    def __init__(self, world: World, groups: Mapping[str, Group]) -> None:
        self._world, self._groups = world, groups
        self._is_over = False

    def begin(self) -> None:
        """Start injecting faults."""
        if self._world.profile.faults:
            self._next()

    def end(self) -> None:
        """Stop injecting faults. Active ones end at their scheduled times."""
        self._is_over = True

    def stepped(self, group: Group) -> None:
        """Called when a move progresses in `group`. The leader of either cluster group may be stopped right then."""
        random = self._world.random
        if self._is_over or "end_at_step" not in self._world.profile.faults or random.random() > 0.15:
            return
        one = random.choice((group, *self._groups.values()))
        self._world.time.later(random.choice((0.00002, 0.001, 0.02, 0.3)) * random.random(), self.end_leader, one)

    def _next(self) -> None:
        random, profile = self._world.random, self._world.profile
        self._world.time.later(random.expovariate(1 / profile.fault_interval_s), self._happen)

    def _happen(self) -> None:
        if self._is_over:
            return
        self._next()
        kind = self._world.random.choice(self._world.profile.faults)
        group = self._world.random.choice(tuple(self._groups.values()))
        match kind:
            case "end_leader":
                self.end_leader(group)
            case "cut_leader":
                self._cut_leader(group)
            case "cut_client":
                self._cut_client()
            case "pause":
                self._pause(group)
            case "lose_lease":
                self._lose_lease(group)
            case "slow_link":
                self._slow_link()

    # ---- kinds

    def end_leader(self, group: Group) -> None:
        """End a leadership. Another node takes over after a while."""
        random = self._world.random
        if group.process is None or self._is_over:
            return
        self._world.ledger.troubles += 1
        self._world.ledger.ends.append(self._world.time.now)
        group.end(Ending(random.random(), random.random() < 0.6, random.choice((0.0, 0.1, 2.0)) * random.random()))
        self._world.time.later(ELECTION_S + random.choice((0.01, 0.5, 2.0)) * random.random(), self._lead, group)

    def _lead(self, group: Group) -> None:
        group.lead(self._world.random.randrange(3), look_s=self._world.profile.look_s)
        self._until_serving(group, group.leaderships)

    def _until_serving(self, group: Group, count: int) -> None:
        leadership = None if group.process is None else group.process.leadership
        if group.leaderships != count or leadership is None or leadership.is_serving:
            self._mended()
        else:
            self._world.time.later(0.02, self._until_serving, group, count)

    def _mended(self) -> None:
        """Allow a moment for all NATS servers to learn of a restored connection."""
        self._world.ledger.troubles -= 1
        self._world.ledger.trouble_at = self._world.time.now + max(map(max, self._world.profile.spans))

    def _cut_leader(self, group: Group) -> None:
        process = group.process
        if process is None or not process.connection.is_connected:
            return
        self._world.ledger.note(f"{process.name} has lost NATS")
        self._world.ledger.troubles += 1
        process.connection.disconnect()

        def mend() -> None:
            self._mended()
            if not process.loop.is_dead:
                process.connection.reconnect()
                self._world.ledger.note(f"{process.name} has NATS again")

        self._world.time.later(0.25 + self._world.random.random(), mend)

    def _cut_client(self) -> None:
        links = [link for link in self._world.links if link.wire.is_up]
        if not links:
            return
        link = self._world.random.choice(links)
        self._world.ledger.note(f"{link.name} has lost NATS")
        self._world.ledger.troubles += 1
        self._world.nats.cut(link.wire)

        def mend() -> None:
            self._mended()
            self._world.nats.mend(link.wire)
            link.mended()
            self._world.ledger.note(f"{link.name} has NATS again")

        self._world.time.later(0.05 + self._world.random.random(), mend)

    def _pause(self, group: Group) -> None:
        process = group.process
        if process is None:
            return
        seconds = self._world.random.choice((0.05, 0.4, 3.0)) * self._world.random.random()
        self._world.ledger.note(f"{process.name} pauses for {seconds:.3f} s")
        self._world.ledger.troubles += 1
        process.loop.pause(seconds)
        self._world.time.later(seconds, self._mended)

    def _lose_lease(self, group: Group) -> None:
        process, random = group.process, self._world.random
        if process is None or not process.is_confirmed:
            return
        self._world.ledger.note(f"{process.name} has no lease")
        self._world.ledger.troubles += 1
        process.lose_lease(random.choice((0.0, 0.01, 1.0)) * random.random())

        def mend() -> None:
            self._mended()
            if group.process is process:
                process.regain_lease()
                self._world.ledger.note(f"{process.name} has its lease again")

        self._world.time.later(random.choice((0.02, 0.3, 2.0)) * random.random(), mend)

    def _slow_link(self) -> None:
        random, lags = self._world.random, self._world.nats.lags
        one, other = link = tuple(random.sample(range(len(self._world.profile.spans)), 2))
        if link in lags:
            return
        lags[one, other] = lag_s = LAG_S * random.random()
        self._world.ledger.note(f"what server {one} sends to {other} comes {lag_s:.3f} s later")
        self._world.ledger.troubles += 1

        def mend() -> None:
            del lags[one, other]
            self._world.ledger.note(f"server {one} sends to {other} as before")
            self._world.time.later(lag_s, self._mended)

        self._world.time.later(random.choice((0.1, 2.0)) * random.random(), mend)
