"""Puts loads on servers with `traffic.c`, and measures the rate, the latency and the CPU time per message.

CPU time is counted from the start of a load until the servers are idle again, so it includes deferred writes.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from benchmarks.processes import LoadProgram, cpu_s, memory, settle
from tests.support.nats_process import NatsProcess

WINDOW: Final = 16384
"""The number of publishes that an asynchronous publisher has outstanding, which is the default of client libraries."""

WINDOW_BYTES: Final = 32 << 20
"""The limit of a publisher's outstanding bytes."""

Row = dict[str, Any]
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Load:
    """The traffic of one measurement. `traffic.c` describes the fields. Sizes are in bytes."""

    size_min: int = 128
    size_max: int = 128
    publishers: int = 1
    window: int = WINDOW
    channels: int = 1
    in_turn: bool = False
    workers: int = 0
    queue: bool = False
    rate: int = 0


@dataclass(frozen=True, slots=True)
class Target:
    """The system under load. Clients connect to `nats`. Without a cluster ID, the system is JetStream."""

    nats: NatsProcess
    cluster_id: str = ""
    server_pids: tuple[int, ...] = ()
    """The streaming servers."""
    other_nats_pids: tuple[int, ...] = ()

    @property
    def pids(self) -> tuple[int, ...]:
        """All processes of the system, the streaming servers first."""
        return (*self.server_pids, self.nats.pid, *self.other_nats_pids)


class Traffic(LoadProgram):
    """The connected clients of a load on the channels `channel`.0, `channel`.1 and so on.

    Every method raises GeneratorError if a reply is wrong or missing.
    """

    def __init__(self, target: Target, load: Load, channel: str) -> None:
        self._target = target
        super().__init__(
            "traffic",
            port=target.nats.port,
            **({"cluster": target.cluster_id} if target.cluster_id else {"jetstream": 1}),
            channel=channel,
            channels=load.channels,
            in_turn=int(load.in_turn),
            min=load.size_min,
            max=load.size_max,
            publishers=load.publishers,
            window=min(load.window, WINDOW_BYTES // load.size_max),
            rate=load.rate,
            workers=load.workers,
            queue=int(load.queue),
        )

    def send(self, *, count: int = 0, seconds: float = 0.0) -> Row:
        """Publish `count` messages or for `seconds`, and return the generator's result after the last reply."""
        assert count or seconds
        return dict(json.loads(self.exchange(f"{count} {round(seconds * 1000)}")))

    def measure(self, *, count: int = 0, seconds: float = 0.0) -> Row:
        """Like `send`, with the rate and the CPU time per message. The servers must be idle before the call.

        `server_us` is the CPU time of all streaming servers, and `total_us` includes the NATS servers. `memory_mib` is
        the anonymous memory of all these processes at the end of the load.
        """
        pids, servers = self._target.pids, len(self._target.server_pids)
        before = [cpu_s(pid) for pid in pids]
        row = self.send(count=count, seconds=seconds)
        row["memory_mib"] = sum(memory(pid).anonymous_bytes for pid in pids) / 2**20
        if servers:  # JetStream has written a message before it acknowledges it.
            settle(*pids)
        used_us = [(cpu_s(pid) - start) / row["messages"] * 1e6 for pid, start in zip(pids, before, strict=True)]
        row |= {"messages_per_s": row["messages"] / row["seconds"], "total_us": sum(used_us)}
        if servers:
            row |= {"server_us": sum(used_us[:servers]), "busiest_server_us": max(used_us[:servers])}
        return row


@contextmanager
def connected(target: Target, load: Load, channel: str) -> Iterator[Traffic]:
    """Connect the clients of a load, and close them at the end."""
    traffic = Traffic(target, load, channel)
    try:
        yield traffic
        traffic.finish()
    finally:
        traffic.kill()


def fill(nats: NatsProcess, cluster_id: str, channel: str, count: int, *, channels: int = 1, size: int = 128) -> None:
    """Store `count` messages in the channels `channel`.0, `channel`.1 and so on, in turn."""
    with connected(Target(nats, cluster_id), Load(size, size, channels=channels, in_turn=True), channel) as traffic:
        traffic.send(count=count)


def alternating(sides: Sequence[T], rounds: int) -> Iterator[T]:
    """Yield every side once per round. The order reverses from round to round, so that a drift cancels out."""
    for number in range(rounds):
        yield from reversed(sides) if number % 2 else sides
