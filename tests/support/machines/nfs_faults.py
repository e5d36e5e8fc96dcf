"""Draws the faults of a round on NFS from a seed, and injects them. The seed repeats them, but not their timing."""

import random
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, assert_never

from tests.support.machines import nfs
from tests.support.machines.guest import Guest
from tests.support.machines.nfs_group import NfsGroup

VERSIONS: Final = ("4.1", "4.2", "3", "4.0")
COMPACT_INTERVALS_S: Final = (2, 15, 300)
"""Frequent compactions meet the faults, but they also replace a file that a late write could damage."""

MESSAGES_BETWEEN: Final = 400
"""The messages before and after a fault. They take long enough for several LMDB transactions to reuse pages."""


class Fault(StrEnum):
    """A fault that hits the active server's machine or the NFS server."""

    CABLE = "cut cable"
    STORAGE_LINK = "cut link to NFS"
    SUSPEND = "suspend"
    POWER = "power cut"
    KILL = "kill -9"
    NFS_RESTART = "NFS restart"


@dataclass(frozen=True, slots=True)
class Episode:
    """Faults that begin in this order and overlap."""

    faults: tuple[Fault, ...]
    duration_s: int | None
    """How long the faults last. None means until the standby has taken over and has acknowledged messages."""

    def __str__(self) -> str:
        return f"{' + '.join(self.faults)} {'until takeover' if self.duration_s is None else f'{self.duration_s} s'}"


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings and the faults of a round."""

    version: str
    compact_interval_s: int
    episodes: tuple[Episode, ...]

    @classmethod
    def draw(cls, seed: int, episode_count: int, version: str = "") -> Plan:
        """Draw the plan of a seed. Unless `version` is given, consecutive seeds cycle through the NFS versions."""
        chance, version = random.Random(seed), version or VERSIONS[seed % len(VERSIONS)]
        interval_s = chance.choice(COMPACT_INTERVALS_S)
        return cls(version, interval_s, tuple(_draw_episode(chance, version) for _ in range(episode_count)))


def _draw_episode(chance: random.Random, version: str) -> Episode:
    fault = chance.choice((*Fault, Fault.CABLE, Fault.SUSPEND))
    if fault is Fault.KILL:
        return Episode((fault,), 0)
    is_machine_silent = fault in (Fault.CABLE, Fault.SUSPEND, Fault.POWER)
    has_restart = is_machine_silent and chance.random() < 0.25
    if version == "3" and fault is not Fault.POWER:  # the restart would release the lock, and NFS 3 cannot fence
        has_restart = False
    faults = (fault, Fault.NFS_RESTART) if has_restart else (fault,)
    if is_machine_silent and version != "3" and chance.random() < 0.7:  # the locks of NFS 3 do not expire
        return Episode(faults, None)
    return Episode(faults, chance.randint(1, 2 * nfs.LEASE_S))


def run_episode(group: NfsGroup, episode: Episode) -> None:
    """Inject the faults, heal them, and wait until the group serves again. Raises WaitError if it does not."""
    group.wait_acknowledged(MESSAGES_BETWEEN)
    group.wait_settled()
    (victim,) = group.active
    with ExitStack() as faults:
        for fault in episode.faults:
            faults.enter_context(_injected(group, fault, victim))
        if episode.duration_s is None:
            group.wait(lambda: set(group.active) - {victim}, "the standby takes over")
            group.wait_acknowledged(MESSAGES_BETWEEN)
        else:
            end_s = time.monotonic() + episode.duration_s
            group.wait(lambda: time.monotonic() >= end_s, "the fault ends")
    group.wait_acknowledged(1)
    group.wait_settled()
    victim.run("sync")  # whatever its kernel still holds is now written or refused
    group.wait_acknowledged(MESSAGES_BETWEEN // 4)


@contextmanager
def _injected(group: NfsGroup, fault: Fault, victim: Guest) -> Iterator[None]:
    """Inject a fault during the block. It is not healed after an exception, which ends the round."""
    match fault:
        case Fault.CABLE:
            victim.unplug()
            yield
            victim.plug_in()
        case Fault.STORAGE_LINK:
            victim.isolate()
            group.file_server.isolate()
            yield
            victim.plug_in()
            group.file_server.plug_in()
        case Fault.SUSPEND:
            victim.suspend()
            yield
            victim.resume()
        case Fault.POWER:
            group.power_off(victim)
            yield
            group.power_on(victim)
        case Fault.KILL:
            server = group.servers[victim]
            server.send_signal(signal.SIGKILL)
            server.wait_end()
            yield
        case Fault.NFS_RESTART:
            group.file_server.power_off()
            group.file_server.boot()
            nfs.export(group.file_server)
            yield
        case _:
            assert_never(fault)
