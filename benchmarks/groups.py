"""Measures the cost of partitioning channels among cluster groups (O474), and of the clients of those groups.

One cluster group that has all channels, and three that share them, run on one NATS server and get the same load
alternately. A cluster group has one node unless a row specifies otherwise. Work that every cluster group does alike is
counted for each of them.
"""

import asyncio
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks.cluster import NODE_NAMES, ThreeNodes
from benchmarks.comparison import RECYCLING, Side, compare
from benchmarks.crowds import Scale
from benchmarks.routes import subscription_rows, two_connected
from benchmarks.uniform_loads import Load, Row, Target
from benchmarks.workloads import fill
from tests.support.load_programs import Crowd, cpu_s, settle
from tests.support.nats_process import NatsProcess
from tests.support.raw_client import ClientIdentity, RawClient
from tests.support.raw_nats import RawNats

GROUPS: Final = 3
IDLE_GROUPS: Final = 10

LOADS: Final = {
    f"{name} {size} B": Load(size, publishers=GROUPS, subscribers=subscribers, apart=True)
    for size in (128, 1024)
    for name, subscribers in (("publish+ack", 0), ("publish+deliver+ack", GROUPS))
}

ALONE: Final = {
    "publish+ack": Load(128, apart=True),
    "publish+deliver+ack": Load(128, subscribers=1, apart=True),
}
"""Loads for the first group only."""

CONNECTS: Final = 1000
"""Clients that connect one after the other, to each side."""

CLIENTS: Final = {1000: 100, 20_000: 1000}
"""Maps the number of clients that stay connected to the number that connect and close per second.

The connects are spread evenly, because one log entry would otherwise hold many of them.
"""

PING_S: Final = 5
"""Between the pings of a client, seconds: the default of all client libraries (B148)."""


def channels_of(group: int) -> str:
    """The only entry in a cluster group's channel list. The last token of a channel name is the group's number."""
    return f"*.*.*.{group}"


@contextmanager
def running(
    nats: NatsProcess, directory: Path, cluster_id: str, lists: Sequence[Sequence[str]], names: Sequence[str] = ("a",)
) -> Iterator[list[ThreeNodes]]:
    """A group of these nodes for each list of channels."""
    groups = []
    with ExitStack() as stack:
        for number, channels in enumerate(lists):
            place = directory / cluster_id / str(number)
            place.mkdir(parents=True)
            file = place / "stan.conf"
            entries = ", ".join(f'"{channel}": {{}}' for channel in channels)
            file.write_text(f"streaming {{ partitioning: true, store_limits {{ channels {{ {entries} }} }} }}")
            group = ThreeNodes(
                nats,
                place,
                cluster_id=cluster_id,
                options=("-c", str(file), "-cluster_group", str(number), *RECYCLING),
                command=(sys.executable, "-m", "server"),
                names=names,
            )
            groups.append(stack.enter_context(group))
        yield groups


def target_of(groups: Sequence[ThreeNodes]) -> Target:
    """All their nodes as one target."""
    first, *others = (pid for group in groups for pid in group.pids().values())
    return Target(groups[0].nats, first, groups[0].cluster_id, tuple(others))


def write_steadily(*sides: Sequence[ThreeNodes], count: int) -> None:
    """Prefill the stores with the given number of messages, divided in the same way as the load."""
    for groups in sides:
        fill(groups[0].nats, "before.the.load", count, cluster_id=groups[0].cluster_id, channels=GROUPS)


def dividing_rows(
    one: Sequence[ThreeNodes], three: Sequence[ThreeNodes], sizes: Sequence[int], scale: Scale, suffix: str = ""
) -> Iterator[Row]:
    """Compare one cluster group with three under the same load, for each of the given message sizes."""
    base, divided = target_of(one), target_of(three)
    for index, (name, load) in enumerate(LOADS.items()):
        if load.size not in sizes:
            continue
        yield compare(
            f"three groups, {name}{suffix}",
            Side("one", base, load),
            Side("three", divided, load),
            count=GROUPS * scale.count * 128 // load.size,
            pairs=scale.pairs,
            tag=f"divided{index}",
            is_recycling=True,
        )


def idle_rows(alone: Sequence[ThreeNodes], beside: Sequence[ThreeNodes], scale: Scale) -> Iterator[Row]:
    """A group with all the load: alone in its cluster id, and beside others that have nothing to do."""
    base, busy = target_of(alone), target_of(beside[:1])
    idle = [pid for group in beside[1:] for pid in group.pids().values()]
    for index, (name, load) in enumerate(ALONE.items()):
        begin_s, before = time.monotonic(), [cpu_s(pid) for pid in idle]
        row = compare(
            f"beside {len(idle)} idle groups, {name}",
            Side("alone", base, load),
            Side("beside", busy, load),
            count=GROUPS * scale.count,
            pairs=scale.pairs,
            tag=f"idle{index}",
            is_recycling=True,
        )
        used = statistics.median(cpu_s(pid) - start for pid, start in zip(idle, before, strict=True))
        yield {**row, "idle_us_per_s": used / (time.monotonic() - begin_s) * 1e6}


async def _connect(nats: NatsProcess, cluster_id: str, name: str) -> tuple[float, float]:
    """Seconds to the connect response, and to a PubAck from every cluster group. NATS is connected beforehand."""
    async with await RawNats.connect(nats.url) as connection:
        client = RawClient(connection, ClientIdentity(name), cluster_id)
        await connection.flush()
        begin_s = time.perf_counter()
        answer = await client.register()
        connected_s = time.perf_counter()
        acks = [client.publish(f"first.of.all.{group}", b"") for group in range(GROUPS)]
        errors = [answer.error, *(ack.error for ack in await asyncio.gather(*acks))]
        end_s = time.perf_counter()
        errors.append((await client.close()).error)
        if any(errors):
            raise RuntimeError(f"client {name} of {cluster_id}: {errors}")
        return connected_s - begin_s, end_s - begin_s


async def _connects(nats: NatsProcess, cluster_ids: Sequence[str], count: int) -> dict[str, list[tuple[float, float]]]:
    """Time the connects of consecutive clients, alternating between the clusters."""
    found: dict[str, list[tuple[float, float]]] = {cluster_id: [] for cluster_id in cluster_ids}
    for number in range(count):
        for cluster_id in cluster_ids if number % 2 else reversed(cluster_ids):
            found[cluster_id].append(await _connect(nats, cluster_id, f"client-{number}"))
    return found


def connect_rows(one: Sequence[ThreeNodes], three: Sequence[ThreeNodes], count: int) -> Iterator[Row]:
    """How long clients take to connect, and until they have published to all channels."""
    sides = {groups[0].cluster_id: groups for groups in (one, three)}
    found = asyncio.run(_connects(one[0].nats, tuple(sides), count))
    for cluster_id, times in found.items():
        for what, seconds in zip(("connect", "connect and publish"), zip(*times, strict=True), strict=True):
            percentiles = statistics.quantiles(seconds, n=100)
            yield {
                "row": f"{what}, groups: {len(sides[cluster_id])}",
                "messages": count,
                "p50_us": percentiles[49] * 1e6,
                "p99_us": percentiles[98] * 1e6,
                "failed": 0,
            }


def idle_row(groups: Sequence[ThreeNodes], watch_s: float) -> Row:
    """The resources that all nodes of a cluster group use together while every cluster is idle."""
    pids = target_of(groups).pids[1:]
    settle(*pids)
    before = [cpu_s(pid) for pid in pids]
    time.sleep(watch_s)
    used = sum(cpu_s(pid) - start for pid, start in zip(pids, before, strict=True))
    return {
        "row": f"idle group, nodes: {len(groups[0].nodes)}",
        "idle_us_per_s": used / watch_s / len(groups) * 1e6,
        "failed": 0,
    }


def client_row(groups: Sequence[ThreeNodes], clients: int, per_s: int, watch_s: float) -> Row:
    """Measure the CPU time that idle clients cost each cluster group and the NATS server.

    The clients only connect, answer heartbeats, ping and close. The CPU time that the processes use without clients is
    subtracted.
    """
    nats, pids = groups[0].nats, target_of(groups).pids
    settle(*pids)
    marks = [(time.monotonic(), [cpu_s(pid) for pid in pids])]

    def used_s() -> list[float]:
        """The CPU time of each process since the last call. The first call covers a period without clients."""
        now = (time.monotonic(), [cpu_s(pid) for pid in pids])
        marks.append(now)
        return [after - before for after, before in zip(now[1], marks[-2][1], strict=True)]

    time.sleep(watch_s)
    idle = [used / watch_s for used in used_s()]

    def more_us(count: float) -> tuple[float, float]:
        """The additional CPU time per item, for the NATS server and for one cluster group."""
        used = used_s()
        seconds = marks[-1][0] - marks[-2][0]
        own = [one - rate * seconds for one, rate in zip(used, idle, strict=True)]
        return own[0] / count * 1e6, sum(own[1:]) / len(groups) / count * 1e6

    crowd = Crowd(
        port=nats.port,
        cluster=groups[0].cluster_id,
        clients=clients,
        rate=per_s,
        groups=len(groups),
        ping=PING_S,
    )
    connects = more_us(clients)
    time.sleep(watch_s)
    stays = more_us(clients * watch_s)
    crowd.leave()
    closes = more_us(clients)
    row: Row = {"row": f"{clients} clients, groups: {len(groups)}", "clients": clients, "failed": 0}
    for name, (nats_us, group_us) in (("connect", connects), ("client_second", stays), ("close", closes)):
        row |= {f"us_per_{name}": group_us, f"nats_us_per_{name}": nats_us}
    return row


def route_rows(configuration: str, directory: Path, scale: Scale) -> Iterator[Row]:
    """Compare clients on the cluster group's NATS server with clients on another. Both NATS servers' CPU counts."""
    with two_connected(configuration) as servers:
        yield from subscription_rows(servers, scale.count)
        far, near = servers
        with running(near, directory, "routed", [[channels_of(0)]]) as groups:
            (pid,) = groups[0].pids().values()
            for index, (name, load) in enumerate(ALONE.items()):
                yield compare(
                    f"over a route, {name}",
                    Side("near", Target(near, pid, "routed", (far.pid,)), load),
                    Side("far", Target(far, pid, "routed", (near.pid,)), load),
                    count=GROUPS * scale.count,
                    pairs=scale.pairs,
                    tag=f"routed{index}",
                    is_recycling=True,
                )


def rows(nats: NatsProcess, directory: Path, scale: Scale, configuration: str) -> Iterator[Row]:
    """Yield all rows. `configuration` is the configuration of the NATS servers."""
    lists = [[channels_of(group)] for group in range(GROUPS)]
    whole = [[channels_of(group) for group in range(GROUPS)]]
    share, pairs = scale.count / 200_000, min(scale.pairs, 3)
    clients = {int(number * share): per_s for number, per_s in CLIENTS.items()}
    with running(nats, directory, "one", whole) as one, running(nats, directory, "three", lists) as three:
        write_steadily(one, three, count=5 * scale.count)
        yield from dividing_rows(one, three, (128, 1024), scale)
        yield from connect_rows(one, three, int(CONNECTS * share))
        for _ in range(pairs):
            for number, per_s in clients.items():
                for groups in (one, three):
                    yield client_row(groups, number, per_s, scale.watch_s)
    many = [[channels_of(group)] for group in range(1 + IDLE_GROUPS)]
    with running(nats, directory, "alone", many[:1]) as alone, running(nats, directory, "beside", many) as beside:
        yield from idle_rows(alone, beside, scale)
        number, per_s = next(iter(clients.items()))
        yield client_row(beside, number, per_s, scale.watch_s)
    yield from route_rows(configuration, directory, scale)
    with (
        running(nats, directory, "one-of-nodes", whole, NODE_NAMES) as one,
        running(nats, directory, "three-of-nodes", lists, NODE_NAMES) as three,
    ):
        yield idle_row(three, scale.watch_s)
        write_steadily(one, three, count=5 * scale.count)
        yield from dividing_rows(one, three, (128,), replace(scale, pairs=pairs), ", three nodes each")
