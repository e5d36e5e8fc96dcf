"""Two cluster groups with clients and operators in virtual time.

Channels move while faults are injected, and afterwards the system must settle.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from server.extensions.moves.service import Moves
from server.protocol.stan_pb2 import MsgProto
from store.entries.message import seq as sequence_of
from store.entries.operations import AdoptChannel, DeleteChannel, Operation, ReceiveChannel, ReleaseChannel
from tests.simulation.clock import ProcessLoop, VirtualTime
from tests.simulation.moves.faults import LAG_S, Faults
from tests.simulation.moves.group import Group
from tests.simulation.moves.ledger import Ledger, Reader
from tests.simulation.moves.profile import CHANNELS, LISTS, Profile, draw
from tests.simulation.moves.stan import Phase, World
from tests.simulation.moves.users import operate, publish, subscribe
from tests.simulation.moves.wires import Nats
from tests.simulation.violation import ViolationError

REST_S: Final = 40.0
"""The time allowed for settling after the last fault and a slow subscriber's last new message, in seconds."""

STEPS: Final = (ReceiveChannel, ReleaseChannel, AdoptChannel, DeleteChannel)
"""The operations that record a move in the log."""


@dataclass(frozen=True, slots=True)
class MovesResult:
    """The result of one seed."""

    seed: int
    digest: int
    violation: ViolationError | None
    moves: int
    acked: int
    delivered: int
    redelivered: int
    leaderships: int
    slowest_s: float
    rest_s: float
    """From the last fault until everything was at rest."""


class MovesSimulation:
    """One seed."""

    def __init__(self, seed: int, profile: Profile, *, is_traced: bool = False) -> None:
        self.time = VirtualTime()
        self.random = random = Random(f"moves/{seed}")
        self.profile = profile
        late_s = max(profile.spike_s if profile.spike else 0.0, LAG_S if "slow_link" in profile.faults else 0.0)
        self.ledger = Ledger(lambda: self.time.now, profile.is_calm, late_s, [] if is_traced else None)
        self.ledger.note(str(profile))
        self.nats = Nats(self.time, random, profile.spans, profile.spike, profile.spike_s)
        self.nats.note = self.ledger.note if is_traced else None
        self.moves = 0
        self.rest_s = 0.0
        self.groups = {
            name: Group(
                name, channels, self.time, self.nats, random, self.ledger.note, profile.commit_s, self.ledger.fail
            )
            for name, channels in LISTS.items()
        }
        self.world = World(self.time, ProcessLoop(self.time, 0), self.nats, random, self.ledger, profile, Phase())
        self.faults = Faults(self.world, self.groups)

    def run(self) -> None:
        """Run to the end, or raise the first violation."""
        try:
            self._begin()
            self._pass(self.profile.busy_s)
            self.faults.end()
            self.world.phase.is_last = True
            began_s = self.time.now
            while (trouble := self._unrest()) and self.time.now < max(began_s, self.ledger.news_at) + REST_S:
                self._pass(0.25)
            self.rest_s = self.time.now - began_s
            if trouble:
                self._fail("R19", f"{REST_S} s without a fault or a new message {trouble}")
            self._check_stored()
        finally:
            self.close()

    def close(self) -> None:
        """End all processes."""
        self.world.loop.kill()
        for group in self.groups.values():
            group.close()

    def _fail(self, rule: str, text: str) -> None:
        self.ledger.fail(rule, text)
        assert self.ledger.violation is not None
        raise self.ledger.violation

    def _pass(self, seconds: float) -> None:
        self.time.run_until(lambda: self.ledger.violation is not None, self.time.now + seconds)
        if self.ledger.violation is not None:
            raise self.ledger.violation

    def _begin(self) -> None:
        world, profile, random = self.world, self.profile, self.random
        for group in self.groups.values():
            group.on_applied = lambda operations, group=group: self._applied(group, operations)  # type: ignore[misc]
            group.lead(random.randrange(3), look_s=profile.look_s)
        self._pass(1.0)
        run = world.loop.run
        for number in range(profile.publishers):
            run(publish(world, f"p{number}", random.choice((1, 1, 10, 200))))
        members = {
            channel: Reader(f"group in {channel}", channel, is_group=True, is_lasting=True) for channel in CHANNELS
        }
        for number in range(profile.subscribers):
            channel, kind = random.choice(CHANNELS), random.choice(("plain", "durable", "durable", "group"))
            group = members[channel] if kind == "group" else None
            if group is not None and group not in self.ledger.readers:
                self.ledger.readers.append(group)
            run(subscribe(world, f"s{number}", channel, kind, group))
        for number in range(random.randint(1, 2)):
            run(operate(world, f"o{number}"))
        self.faults.begin()

    def _applied(self, group: Group, operations: Sequence[Operation]) -> None:
        for one in operations:
            if isinstance(one, STEPS):
                name = getattr(one, "name", "") or getattr(one, "channel_id", "")
                self.ledger.note(f"{group.name}: {type(one).__name__} {name}")
                self.moves += isinstance(one, AdoptChannel)
                self.faults.stepped(group)

    # ---- the end

    def _unrest(self) -> str:
        """Describe any unfinished activity. The result is empty if there is none."""
        for group in self.groups.values():
            process = group.process
            if process is None or process.leadership is None or not process.leadership.is_serving:
                return f"{group.name} has no leader that serves"
            moves = process.leadership.components.extensions[0]
            assert isinstance(moves, Moves)
            if moves.donor._offers or moves.recipient._tasks or moves.context.partition.transits:
                busy = [*moves.donor._offers, *moves.recipient._tasks, *moves.context.partition.transits]
                return f"{group.name} still moves {busy}"
            if group.store.state.arriving:
                return f"{group.name} still receives {group.store.state.arriving}"
        for channel in CHANNELS:
            having = [name for name, group in self.groups.items() if channel in group.store.state.channels]
            serving = [name for name, group in self.groups.items() if _is_served(group, channel)]
            if len(serving) != 1 or not set(having) <= set(serving):
                return f"{channel} is served by {serving} and stored by {having}"
            record = self.groups[serving[0]].store.state.channels.get(channel)
            if missing := self.ledger.missing(channel, 0 if record is None else record.last_seq):
                return missing
        open_ = [
            data
            for data, one in self.ledger.published.items()
            if self.time.now - one.sent_at < 4.1 and not one.is_acked
        ]
        return f"{len(open_)} publishes are open" if open_ else ""

    def _check_stored(self) -> None:
        for channel in CHANNELS:
            (group,) = (group for group in self.groups.values() if _is_served(group, channel))
            record = group.store.state.channels.get(channel)
            messages: dict[int, bytes] = {}
            seq = 1
            while record is not None and seq <= record.last_seq:
                _, found = group.store.read_messages(record, seq, 10_000, 10_000_000)
                for one in found:
                    messages[sequence_of(one)] = MsgProto.FromString(one).data
                seq = sequence_of(found[-1]) + 1
            self.ledger.check_stored(channel, messages)
        if self.ledger.violation is not None:
            raise self.ledger.violation


def _is_served(group: Group, channel: str) -> bool:
    """Return whether this cluster group serves the channel."""
    assert group.process is not None
    assert group.process.leadership is not None
    partition = group.process.leadership.components.partition
    assert partition is not None
    return partition.has(channel)


def run_moves(seed: int, *, is_calm: bool = False, is_traced: bool = False) -> tuple[MovesResult, list[str]]:
    """Run a seed to its end or its first violation, recording the events if it is traced.

    Every fourth seed has no faults.
    """
    profile = draw(Random(f"moves/{seed}/profile"), is_calm=is_calm or seed % 4 == 0)
    simulation = MovesSimulation(seed, profile, is_traced=is_traced)
    violation = None
    try:
        simulation.run()
    except ViolationError as error:
        violation = error
    ledger = simulation.ledger
    result = MovesResult(
        seed=seed,
        digest=simulation.time.digest,
        violation=violation,
        moves=simulation.moves,
        acked=ledger.ack_count,
        delivered=ledger.delivery_count,
        redelivered=ledger.redelivery_count,
        leaderships=sum(group.leaderships for group in simulation.groups.values()),
        slowest_s=ledger.slowest_s,
        rest_s=simulation.rest_s,
    )
    return result, ledger.trace or []
