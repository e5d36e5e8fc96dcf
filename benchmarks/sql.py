"""Compares the SQL store with the FILE store, and encrypted with plain, on local databases that fsync commits."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from benchmarks import workloads
from benchmarks.comparison import Side, compare
from benchmarks.crowds import Scale
from benchmarks.uniform_loads import Load, Row, Target
from tests.support.databases import new_server
from tests.support.nats_process import NatsProcess
from tests.support.server_process import ServerProcess

SYNCED: Final = {
    "postgres": ("fsync=on",),
    "mysql": ("--innodb-flush-log-at-trx-commit=1", "--innodb-flush-method=fsync", "--skip-debug-no-sync"),
}
"""Options that enable fsync, which the tests' database servers disable."""

LOADS: Final = {
    "publish+ack": Load(128),
    "publish+deliver+ack": Load(128, subscribers=1),
}


@contextmanager
def sql_servers(nats: NatsProcess, driver: str) -> Iterator[tuple[Target, Target]]:
    """Two streaming servers, each with its own database on one database server. The second one encrypts."""
    database = new_server(driver, *SYNCED[driver])
    targets = []
    with ExitStack() as stack:
        stack.callback(database.remove)
        for kind, encryption in (("plain", ()), ("encrypted", ("--encryption_key", "benchmark"))):
            options = ("--sql_driver", driver, "--sql_source", database.created(), *encryption)
            server = ServerProcess(store="SQL", nats_url=nats.url, cluster_id=f"{kind}-{driver}", options=options)
            stack.enter_context(server)
            workloads.fill(nats, "warmup", 20_000, cluster_id=server.cluster_id)
            targets.append(Target(nats, server.pid, server.cluster_id))
        yield targets[0], targets[1]


def rows(base: Target, nats: NatsProcess, driver: str, scale: Scale) -> Iterator[Row]:
    """Two rows for each load; `base` has the FILE store."""
    with sql_servers(nats, driver) as (plain, encrypted):
        for name, load in LOADS.items():
            for prefix, first, second in (
                ("", Side("FILE", base, load), Side(driver, plain, load)),
                ("encrypted, ", Side("plain", plain, load), Side("encrypted", encrypted, load)),
            ):
                yield compare(
                    f"{prefix}{name}, {driver}",
                    first,
                    second,
                    count=scale.count,
                    pairs=scale.pairs,
                    tag=f"{second.name}{driver}{len(name)}",
                )
