"""Runs the loads of the scenarios, whose messages have one size, and measures the rate and the CPU time.

The CPU time of the server and of the NATS server is counted from the start of the load until the server is idle again,
so it includes deferred writes.
"""

import statistics
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from tests.support.load_programs import Generator, cpu_s, settle
from tests.support.nats_process import NatsProcess

WINDOW: Final = 16384
"""Publishes that one publisher has outstanding."""

WINDOW_BYTES: Final = 16 << 20
"""The limit of outstanding publishes in bytes, for large messages."""

MAX_IN_FLIGHT: Final = 1024

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Load:
    """Publishers and subscribers of one channel. Every subscriber gets every message."""

    size: int
    """Bytes of a message."""
    publishers: int = 1
    subscribers: int = 0
    """Processes with one NATS connection and client each."""
    apart: bool = False
    """Each publisher has a channel of its own, with a subscriber or without: `channel`.0 and so on."""

    def __post_init__(self) -> None:
        assert not self.apart or self.subscribers in (0, self.publishers), "each channel has a subscriber, or none has"

    @property
    def window(self) -> int:
        """Publishes that each publisher has outstanding."""
        return min(WINDOW, max(1, WINDOW_BYTES // max(1, self.size)))


@dataclass(frozen=True, slots=True)
class Target:
    """The system under load: a NATS server with this server or the responder."""

    nats: NatsProcess
    pid: int
    cluster_id: str = ""
    others: tuple[int, ...] = ()
    """The PIDs of the other nodes: followers of this server, or NATS servers."""

    @property
    def pids(self) -> tuple[int, ...]:
        """All server-side PIDs: first the NATS server, then the node that answers, then the other nodes."""
        return (self.nats.pid, self.pid, *self.others)


def run_load(target: Target, load: Load, channel: str, count: int) -> Row:
    """Publish about `count` messages and wait for every ack and delivery. Results are per published message.

    Client names are derived from `channel`, so concurrent loads need different channels.
    """
    total = count // load.publishers * load.publishers
    subscribers = _subscribers(target, load, channel, total)
    publishers = _publishers(target, load, channel, total)
    before = [cpu_s(pid) for pid in target.pids]
    for generator in [*subscribers, *publishers]:
        generator.go()
    published = [generator.result() for generator in publishers]
    received = [generator.result() for generator in subscribers]
    settle(*target.pids)
    used = [cpu_s(pid) - start for pid, start in zip(target.pids, before, strict=True)]
    row = _counted(published, received, total)
    row["nats_us_per_message"] = used[0] / total * 1e6
    row["total_us_per_message"] = sum(used) / total * 1e6
    row |= _accounted(row, used[1], used[0])
    if target.others:
        row |= _accounted_together(row, used[1:])
    return row


def _subscribers(target: Target, load: Load, channel: str, count: int) -> list[Generator]:
    """Each subscriber exits after `count` distinct messages, or after its share if it has its own channel."""
    options: dict[str, object] = {"max_in_flight": MAX_IN_FLIGHT}
    expected = count // load.publishers if load.apart else count
    return [
        _generator("sub", target, _channel_of(load, channel, i), f"sub-{channel}-{i}", expected, options)
        for i in range(load.subscribers)
    ]


def _publishers(target: Target, load: Load, channel: str, count: int) -> list[Generator]:
    """They publish `count` messages together."""
    options: dict[str, object] = {"size": load.size, "window": load.window}
    return [
        _generator(
            "pub", target, _channel_of(load, channel, i), f"pub-{channel}-{i}", count // load.publishers, options
        )
        for i in range(load.publishers)
    ]


def _channel_of(load: Load, channel: str, number: int) -> str:
    """The channel of this publisher or subscriber."""
    return f"{channel}.{number}" if load.apart else channel


def _generator(
    mode: str, target: Target, channel: str, client: str, count: int, options: Mapping[str, object]
) -> Generator:
    shared = {"port": target.nats.port, "channel": channel, "client": client.replace(".", "-"), "count": count}
    return Generator(mode, cluster=target.cluster_id, **shared, **options)


def _counted(published: list[Row], received: list[Row], total: int) -> Row:
    """What the generators saw; `messages_per_s` ends with the last ack of a message or delivery."""
    results = published + received
    errors: Counter[str] = Counter()
    for result in results:
        errors.update(result["errors"])
    seconds = _span_s(results)
    return {
        "messages": total,
        "seconds": seconds,
        "messages_per_s": total / seconds,
        "published_per_s": sum(r["acked"] for r in published) / _span_s(published) if published else 0.0,
        "received": sum(r["received"] for r in received),
        "redelivered": sum(r["redelivered"] for r in received),
        "errors": dict(errors),
        "failed": sum(r["status"] != 0 for r in results),
        "generator_cores": sum(r["cpu_seconds"] for r in results) / seconds,
    }


def _accounted(row: Row, our_s: float, nats_s: float) -> Row:
    """The CPU time of the server per message."""
    return {
        "our_us_per_message": our_s / row["messages"] * 1e6,
        "our_to_nats_cpu": our_s / nats_s if nats_s else None,
        "messages_per_cpu_s": row["messages"] / our_s if our_s else None,
        "our_cores": our_s / row["seconds"],
    }


def _accounted_together(row: Row, used: Sequence[float]) -> Row:
    """CPU of the nodes of a cluster, the leader first."""
    leader_s, *followers = used
    return {
        "followers_us_per_message": [one / row["messages"] * 1e6 for one in followers],
        "all_us_per_message": sum(used) / row["messages"] * 1e6,
        "all_cores": sum(used) / row["seconds"],
        "messages_per_cpu_s": row["messages"] / sum(used),
        "follower_to_leader_cpu": statistics.fmean(followers) / leader_s,
    }


def _span_s(results: Iterable[Row]) -> float:
    """From the first start to the last end; all generators read one monotonic clock."""
    results = list(results)
    return float(max(r["end_ns"] for r in results) - min(r["start_ns"] for r in results)) / 1e9
