"""Puts loads on servers with `applications.go` or `traffic.c`, and measures the rate and the CPU time per message.

CPU time is counted from the start of a load until the servers are idle again, so it includes deferred writes.
"""

import json
import time
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Final, Self

from tests.support.clients.load_programs import (
    GeneratorError,
    LoadProgram,
    memory,
    settle,
    tree_cpu_s,
    tree_written_bytes,
)
from tests.support.network.ports import HOST

WINDOW: Final = 4096
"""The number of publishes that an asynchronous publisher of `traffic.c` has outstanding."""

MAX_AGE_S: Final = 20
"""The `max_age` for the load `expiring`. A message of that age has left the server's memory."""
EXPIRY_WINDOW_S: Final = 4

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Load:
    """A load of `traffic.c`, which describes the fields. Sizes are in bytes."""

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
class Steady:
    """A service that publishes `rate` messages per second, optionally beside another load of `applications.go`."""

    rate: int
    neighbour: str = ""


AnyLoad = Load | Steady | str
"""A string names a load of `applications.go`."""


@dataclass(frozen=True, slots=True)
class Target:
    """The system under load. Clients connect to `port`. Without a cluster ID, the system is JetStream."""

    port: int
    cluster_id: str = ""
    pids: tuple[int, ...] = ()
    """All servers, including NATS and the database. Their child processes need not be listed."""
    monitoring_port: int = 0
    credentials: str = ""
    """USER:PASSWORD, if NATS requires them."""
    ca_file: str = ""
    """The CA of the server's certificate, if NATS requires TLS."""


class Clients(LoadProgram):
    """The connected clients of a load. As a context manager, it closes them at the end.

    Every method raises GeneratorError if a reply is wrong or missing.
    """

    _target: Target

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None:
            self.finish()
        self.kill()

    def send(self, *, seconds: float) -> Row:
        """Run the load for `seconds`, and return the program's result after the last reply."""
        raise NotImplementedError

    def measure(self, *, seconds: float) -> Row:
        """Like `send`, with the rate and the servers' CPU time per message. The servers must be idle before the call.

        `memory_mib` is the anonymous memory of the target's processes, without their children, at the end of the load.
        `cpu_percent` is their share of one core during the load. `written_bytes` is per message, like `total_us`.
        """
        pids = self._target.pids
        before_bytes = sum(map(tree_written_bytes, pids))
        before_s, begin_s = sum(map(tree_cpu_s, pids)), time.monotonic()
        row = self.send(seconds=seconds)
        row["cpu_percent"] = 100 * (sum(map(tree_cpu_s, pids)) - before_s) / (time.monotonic() - begin_s)
        row["memory_mib"] = sum(memory(pid).anonymous_bytes for pid in pids) / 2**20
        settle(*pids)
        if row["messages"]:
            row["total_us"] = (sum(map(tree_cpu_s, pids)) - before_s) / row["messages"] * 1e6
            row["written_bytes"] = (sum(map(tree_written_bytes, pids)) - before_bytes) / row["messages"]
            row["messages_per_s"] = row["messages"] / row["seconds"]
        return row


class Application(Clients):
    """The stan.go clients of a load of `applications.go`.

    A neighbour runs during the same rounds. It has its own process, so that its goroutines do not delay these clients.
    """

    def __init__(self, target: Target, load: str, neighbour: Clients | None = None) -> None:
        self._target, self._neighbour = target, neighbour
        user_info = f"{target.credentials}@" if target.credentials else ""
        url = f"nats://{user_info}{HOST}:{target.port}"
        prefix = ("env", f"SSL_CERT_FILE={target.ca_file}") if target.ca_file else ()
        super().__init__("applications", url, str(target.monitoring_port), load, prefix=prefix)

    def send(self, *, seconds: float) -> Row:
        """Run one round."""
        with ThreadPoolExecutor() as pool:
            beside = self._neighbour and pool.submit(self._neighbour.send, seconds=seconds)
            row: Row = json.loads(self.exchange(str(round(seconds * 1000))))
        if beside:
            row["neighbour_per_s"] = beside.result()["messages"] / beside.result()["seconds"]
        return row


class Expiring(Application):
    """Clients that fill channels with a `max_age`. They are idle during a measurement, which covers only the expiry."""

    def measure(self, *, seconds: float) -> Row:  # noqa: ARG002  the timing follows from the max_age
        """Measure the CPU time per expired message."""
        sent = self.send(seconds=MAX_AGE_S + 1)

        pids = self._target.pids
        stored = self._stored_messages()
        before_s, begin_s = sum(map(tree_cpu_s, pids)), time.monotonic()
        time.sleep(EXPIRY_WINDOW_S)
        used_s = sum(map(tree_cpu_s, pids)) - before_s
        expired = stored - self._stored_messages()

        # A server may remove messages about a second late, and at both ends of the window.
        expected = sent["messages"] / (MAX_AGE_S + 1) * (time.monotonic() - begin_s)
        if not 0.5 * expected <= expired <= 1.5 * expected:
            raise GeneratorError(f"{expired} messages expired, but about {expected:.0f} reached their max_age")
        return {"messages": expired, "total_us": used_s / expired * 1e6}

    def _stored_messages(self) -> int:
        url = f"http://{HOST}:{self._target.monitoring_port}/streaming/serverz"
        with urllib.request.urlopen(url, timeout=30) as response:
            return int(json.load(response)["total_msgs"])


class Traffic(Clients):
    """The clients of a load of `traffic.c`, on the channels `channel`.0, `channel`.1 and so on."""

    def __init__(self, target: Target, load: Load, channel: str) -> None:
        self._target = target
        super().__init__(
            "traffic",
            port=target.port,
            **({"cluster": target.cluster_id} if target.cluster_id else {"jetstream": 1}),
            channel=channel,
            channels=load.channels,
            in_turn=int(load.in_turn),
            min=load.size_min,
            max=load.size_max,
            publishers=load.publishers,
            window=load.window,
            rate=load.rate,
            workers=load.workers,
            queue=int(load.queue),
        )

    def send(self, *, count: int = 0, seconds: float = 0.0) -> Row:
        """Publish `count` messages or for `seconds`."""
        assert count or seconds
        return dict(json.loads(self.exchange(f"{count} {round(seconds * 1000)}")))


def alternating[T](sides: Sequence[T], rounds: int) -> Iterator[T]:
    """Yield every side once per round. The order reverses from round to round, so that a drift cancels out."""
    for number in range(rounds):
        yield from reversed(sides) if number % 2 else sides
