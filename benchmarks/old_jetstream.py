"""Runs NATS servers with JetStream, the usual alternative to this server, for comparison."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.old_loads import Load, Target
from benchmarks.routes import cluster_section, free_routes
from tests.support.nats_process import NatsProcess


@dataclass(frozen=True, slots=True)
class Variant:
    """A JetStream configuration. `share` is its fraction of the messages; see `comparison.Side`."""

    replicas: int
    options: str = ""
    """Options for the `jetstream` section of the configuration."""
    share: float = 1.0


VARIANTS: Final = {
    "without syncs": Variant(1),
    "with syncs": Variant(1, "sync_interval: always", share=0.05),
    "three without syncs": Variant(3),
    "three with syncs": Variant(3, "sync_interval: always", share=0.05),
}
"""This server fsyncs before every ack. JetStream fsyncs every two minutes unless `sync_interval: always` is set."""

LOADS: Final = {
    f"{name} {size} B": Load(size, subscribers=subscribers)
    for size in (128, 1024)
    for name, subscribers in (("publish+ack", 0), ("publish+deliver+ack", 1))
}


@contextmanager
def running(variant: Variant, directory: Path, configuration: str) -> Iterator[Target]:
    """NATS servers with empty stores below `directory`, one for each replica."""
    routes = free_routes(variant.replicas)
    servers = []
    for number, port in enumerate(routes):
        text = (
            f'{configuration}server_name: "n{number}"\n'
            f'jetstream {{\n  store_dir: "{directory}/{number}"\n  {variant.options}\n}}\n'
        )
        if variant.replicas > 1:
            text += cluster_section(port, routes)
        servers.append(NatsProcess(configuration=text))
    with ExitStack() as stack:
        for server in servers:
            stack.enter_context(server)
        yield Target(servers[0], None, others=tuple(server.pid for server in servers[1:]))
