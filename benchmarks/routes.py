"""Measures what clients and messages on one NATS server cost the other NATS servers that have routes to it."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

from benchmarks.uniform_loads import Row
from tests.support.load_programs import cpu_s, memory, settle
from tests.support.nats_process import NatsProcess
from tests.support.ports import HOST, free_port
from tests.support.processes import wait_until
from tests.support.raw_nats import RawNats

ROUTED_TEXT: Final = "Route connection created"
ROUTED_TIMEOUT_S: Final = 20.0


def free_routes(number: int) -> list[int]:
    """Allocate route ports for the given number of NATS servers."""
    return [free_port() for _ in range(number)]


def cluster_section(port: int, routes: Sequence[int]) -> str:
    """The `cluster` configuration section of the NATS server whose route port is `port`."""
    urls = ", ".join(f'"nats://{HOST}:{route}"' for route in routes)
    return f'cluster {{\n  name: "peer"\n  listen: "{HOST}:{port}"\n  routes: [{urls}]\n}}\n'


@contextmanager
def two_connected(configuration: str) -> Iterator[tuple[NatsProcess, NatsProcess]]:
    """Two NATS servers that are connected by a route."""
    ports = free_routes(2)
    with ExitStack() as stack:
        first, second = (
            stack.enter_context(NatsProcess(configuration=configuration + cluster_section(port, ports)))
            for port in ports
        )
        wait_until(
            lambda: ROUTED_TEXT in first.log and ROUTED_TEXT in second.log, "a route", timeout_s=ROUTED_TIMEOUT_S
        )
        settle(first.pid, second.pid)
        yield first, second


async def _subscribed(servers: Sequence[NatsProcess], number: int) -> Sequence[tuple[int, float]]:
    """Bytes and CPU seconds that all of these subscriptions at the first server take at each."""
    async with await RawNats.connect(servers[0].url) as connection:
        before = [(memory(server.pid).resident_bytes, cpu_s(server.pid)) for server in servers]
        for _ in range(number):
            connection.subscribe(connection.new_inbox(), lambda _message: None)
        await connection.flush()
        await asyncio.to_thread(settle, *(server.pid for server in servers))
        return [
            (memory(server.pid).resident_bytes - resident, cpu_s(server.pid) - used)
            for server, (resident, used) in zip(servers, before, strict=True)
        ]


def subscription_rows(servers: Sequence[NatsProcess], number: int) -> Iterator[Row]:
    """What a client's subscriptions take at its NATS server, and at another one."""
    taken = asyncio.run(_subscribed(servers, number))
    for name, (grown, used) in zip(("its own", "another"), taken, strict=True):
        yield {
            "row": f"subscription, {name} NATS server",
            "number": number,
            "bytes_each": grown / number,
            "us_each": used / number * 1e6,
            "failed": 0,
        }
