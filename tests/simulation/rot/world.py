"""Seeds in which bits flip in the stores, while limits and purges remove messages and other faults occur.

Damaged messages must cost only those messages, and only if no node has them. A damaged record may cost one node, until
the others have rebuilt it. The operator only restarts nodes, and purges the messages that have no intact copy.
"""

import asyncio
from dataclasses import replace
from random import Random
from typing import Final, Self
from unittest.mock import patch

from server.protocol.stan_pb2 import MsgProto
from server.storage.damage.crashes import ABORT_REPORT, CRASH_FILE
from server.storage.directory.location import find_set_aside
from store.lmdb import layout
from tests.simulation import profile
from tests.simulation.client import SUBJECTS, Client, Link, Subscription
from tests.simulation.host import Host
from tests.simulation.scenarios import Scenario
from tests.support.checkers.history import Kind

from . import files
from .files import Item, MessageId
from .node import RotGroup, replacements

FAULTS: Final = (
    *("crash", "crash_all", "crash_at_moment", "crash_leader", "stop", "give_way", "pause", "slow_disk", "reconnect"),
    *("lose_messages", "cut", "one_way_cut", "isolate", "bridge", "crash_in_copy"),
)
EVENTS: Final = ("rot_everywhere", "rot_record", "abort", "take_down", "change_limits", "replay")
CHANNELS: Final = ("limited", "a")
MAX_MSGS: Final = (0, 0, 10, 40)
MAX_BYTES: Final = (0, 2000, 8000, 50_000)
BUS_ERROR: Final = "Fatal Python error: Bus error"
EVENT_INTERVAL_S: Final = 0.2


class _Reader(Subscription):
    def _handle(self, message: MsgProto) -> None:
        self._client.world.checks.delivered(message)
        super()._handle(message)


class Rot(Scenario):
    """A cluster or a standalone server whose disks flip bits."""

    group_type = RotGroup
    healing_s = 180.0
    """The deadline, which allows for the backoffs after a failed leadership transfer and an unusable snapshot."""

    def __enter__(self) -> Self:
        super().__enter__()
        self.checks = self.group.checks
        self._stack.callback(self.checks.reference.close)
        for target, value in replacements().items():
            self._stack.enter_context(patch(target, value))
        self._lost: set[MessageId] = set()
        """The messages whose last intact copy was damaged."""
        self._blocks: list[tuple[Host, set[MessageId]]] = []
        """The host and the messages of each block that was damaged."""
        return self

    def run(self) -> None:
        self.form()
        self.network.faults = self.profile.network
        self.users.begin()
        self.group.faults.begin()
        end = self.time.now + self.profile.busy_s
        while self.time.now < end:
            self.wait(self.random.expovariate(1 / EVENT_INTERVAL_S))
            getattr(self, self.random.choice(self.profile.rot))(self.random.choice(list(self.hosts.values())))
        self.finish()

    # ---- damage

    def _copies_without(self, host: Host) -> set[MessageId]:
        """Return the messages that are intact on other hosts. A store with a damaged record may be discarded."""
        others = [one for one in self.hosts.values() if one is not host and not one.has_damaged_record]
        return set().union(*map(files.intact_messages, others))

    def damage_block(self, host: Host, item: Item, part: str) -> None:
        bit = self.random.choice(item.bits_of(part))
        self.note(f"-- flip bit {bit} ({part}) of {min(item.messages)} to {max(item.messages)} on {host.node_id}")
        self.counts[f"flips in {part}"] += 1
        self.checks.rotted.update(channel_id for channel_id, _ in item.messages)
        self._lost |= item.messages - self._copies_without(host)
        self._blocks.append((host, item.messages))
        files.flip(host, item, bit)

    def rot_block(self, host: Host) -> None:
        """Damage a block whose messages another node has."""
        copies = self._copies_without(host)
        blocks = [item for item in files.intact_blocks(host) if item.messages <= copies]
        if blocks:
            self.damage_block(host, self.random.choice(blocks), self.random.choice(files.PARTS))

    def rot_everywhere(self, host: Host) -> None:
        """Damage every stored copy of one of the host's messages."""
        messages = sorted(files.intact_messages(host))
        if not messages:
            return
        message = self.random.choice(messages)
        for other in self.hosts.values():
            for item in files.intact_blocks(other):
                if message in item.messages:
                    self.damage_block(other, item, self.random.choice(files.PARTS))

    def rot_record(self, host: Host) -> None:
        """Damage a record, unless a node has yet to recover from that, or the host has the last copy of a message."""
        for other in self.hosts.values():
            if other.has_damaged_record and (not self.group.is_whole() or self._damage_of(other)):
                return
            other.has_damaged_record = False
        last_copies = files.intact_messages(host) - self._copies_without(host)
        if any(messages & last_copies for _, messages in self._blocks):
            return
        item = self.random.choice(files.read_items(host, *files.RECORDS))
        self.damage_record(host, item)

    def damage_record(self, host: Host, item: Item) -> None:
        self.note(f"-- flip a bit of the record {item.key!r} in {item.database.decode()} on {host.node_id}")
        self.counts["flips in records"] += 1
        host.has_damaged_record = True
        files.flip(host, item, self.random.randrange(8 * len(item.value)))

    # ---- other events

    def abort(self, host: Host, report: str = "") -> None:
        """End a process with a signal that leaves a report for the next start."""
        if host.process in self.group.running():
            self.note(f"-- abort {host.node_id}")
            self.counts["aborts"] += 1
            host.process.kill()
            with (host.directory / CRASH_FILE).open("a") as file:
                print(report or self.random.choice((ABORT_REPORT, BUS_ERROR)), file=file)
            self.time.later(self.random.uniform(0.01, 0.5), self.group.restart, host)

    def take_down(self, host: Host) -> None:
        """Keep one node down until the other faults have ended."""
        if host.process is not None and all(one.is_wanted for one in self.hosts.values()):
            self.note(f"-- take {host.node_id} down")
            host.is_wanted = False
            host.process.kill()

    def change_limits(self, _host: Host) -> None:
        self.set_limits(max_msgs=self.random.choice(MAX_MSGS), max_bytes=self.random.choice(MAX_BYTES))

    def set_limits(self, **limits: int) -> None:
        self.note(f"-- reload with {limits}")
        self.profile = replace(self.profile, **limits)
        for host in self.hosts.values():
            if host.process is not None:
                host.process.loop.call_soon(host.process.reload)

    def replay(self, _host: Host) -> None:
        self.loop.start(self.read(self.random.choice(CHANNELS), 1.0))

    async def read(self, channel: str, seconds: float = 0.0) -> None:
        """Subscribe from the first message. Without `seconds`, the subscriber stays and must get every message."""
        client = Client(self, f"reader{next(self.numbers)}")
        recording = self.record(channel, Kind.PLAIN)
        recording.is_abandoned = bool(seconds)
        await client.connect()
        reader = _Reader(client, recording)
        await reader.open()
        if seconds:
            await asyncio.sleep(seconds)
            await reader.end(SUBJECTS.close)

    # ---- the end

    def finish(self) -> None:
        """End the faults, and require that the cluster serves, repairs what it can, and is intact after a purge."""
        self.note("-- heal")
        self.users.is_over = True
        self.network.heal()
        self.group.faults.heal()
        prober = Client(self, "prober")
        may_need_snapshot = self.profile.trailing_entries < len(self.checks.log)  # a damaged leader has none to give
        if not may_need_snapshot and not any(one.has_damaged_record for one in self.hosts.values()):
            self.do(self._probe(prober), "damaged messages have stopped a quorum")
        for host in self.hosts.values():
            host.is_wanted = True
        self.settle(self._unrepaired, self.healing_s)
        self.do(self._purge_lost(), "the lost messages could not be purged")
        self.settle(lambda: "; ".join(filter(None, map(self._damage_of, self.hosts.values()))), self.healing_s)
        for host in self.hosts.values():
            host.has_damaged_record = False
        self.do(self._probe(prober), "after healing, no publish succeeded")
        self.disturb(0.0, self.time.now + 1.0)
        for channel in CHANNELS:
            self.do(self.read(channel))
        super().finish()

    def _retained(self, messages: set[MessageId]) -> list[MessageId]:
        channels = self.checks.reference.state.channels_by_id
        return sorted(
            (number, seq) for number, seq in messages if number in channels and seq >= channels[number].first_seq
        )

    def _unrepaired(self) -> str:
        """Describe a damaged block on the leader whose messages all have an intact copy."""
        leader = self.leader()
        if leader is None:
            return "there is no leader"
        intact = files.intact_messages(leader.host)
        for host, messages in self._blocks:
            missing = self._retained(messages - intact)
            if host is leader.host and missing and self._lost.isdisjoint(missing):
                return f"{host.node_id} has not repaired {missing}"
        return ""

    async def _purge_lost(self) -> None:
        """Give up the messages that no node has, as the manual advises."""
        link = Link(self, "operator")
        for number, seq in dict(sorted(self._lost)).items():
            while number in self.checks.reference.state.channels_by_id:
                name = self.checks.reference.state.channels_by_id[number].name
                self.jobs.purged_to[name] = max(self.jobs.purged_to[name], seq + 1)
                result = await link.command("change.channels.purge", channel=name, id=number, first=seq + 1)
                if result is not None:
                    self.counts["purges of lost messages"] += 1
                    break
                await asyncio.sleep(0.2)

    def _damage_of(self, host: Host) -> str:
        """Describe what a node has yet to heal, according to itself and to its disk."""
        process = host.process
        if process not in self.group.running() or process.is_stopping:
            return f"{host.node_id} is not running"
        if process.unready:
            return f"{host.node_id} is not ready: {process.unready}"
        if process._role.healer.damage or process.store.unreadable:
            return f"{host.node_id} reports damage: {process._role.healer.damage or process.store.unreadable}"
        if process.store.state.recounts:
            return f"{host.node_id} is recounting {process.store.state.recounts}"
        if find_set_aside(host.directory) or not files.is_intact(host, *layout.DATABASES):
            return f"{host.node_id} has damaged files"
        return ""

    def _check_limits(self, name: str, removed: list[MsgProto], kept: list[MsgProto]) -> None:
        """Do nothing, because the limits change, and `RotChecks` has judged each removal."""


def draw(seed: int, node_counts: tuple[int, ...] = (), _weather: str = "") -> profile.Profile:
    """Return the profile of a seed."""
    random = Random(f"rot {seed}")
    drawn = profile.draw(seed, node_counts or random.choices(((1,), (3,), (5,)), (4, 15, 1))[0], "rough")
    events = ("rot_block",) * 4 + tuple(one for one in EVENTS if random.random() < 0.5)
    if drawn.node_counts == (1,):
        events = ("rot_everywhere", "abort", "change_limits", "replay")
    rotting = profile.Profile(
        node_counts=drawn.node_counts,
        has_secret=drawn.has_secret,
        trailing_entries=random.choice((3, 30, 100_000, 100_000)),
        tail_max_bytes=random.choice((0, 1000, drawn.tail_max_bytes)),
        compaction_interval_s=drawn.compaction_interval_s,
        max_msgs=random.choice(MAX_MSGS),
        max_bytes=random.choice(MAX_BYTES),
        max_age_s=random.choice((0, 0, 3)),
        places=drawn.places,
        write_s=drawn.write_s,
        speeds=drawn.speeds,
        weather="rough",
        busy_s=6.0,
        faults=tuple(one for one in drawn.faults if one in FAULTS),
        fault_interval_s=random.choice((1.0, 3.0, 10.0)),
        rot=events,
        is_encrypted=random.random() < 0.3,
        channels=("limited", *CHANNELS),
        publishers=1,
        burst_interval_s=0.25,
        padding_max_bytes=random.choice((10, 200, 5000)),
        subscribers=1,
        stay_s=drawn.stay_s,
        command_interval_s=random.choice((1.0, 5.0)),
    )
    return profile.with_copies(profile.with_reads(rotting, seed), seed)
