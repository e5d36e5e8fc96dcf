"""Runs servers with work queues, and waits for their contents and status."""

import asyncio
import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.commands.admin_process import Done, in_process
from tests.support.monitoring.pages import wait_page
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.cluster_groups import CLUSTER_ID
from tests.support.servers.encryption import keys
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.sql_servers import sql_options
from tests.support.stores.databases import DRIVERS, created

DEADLINE_S = 60.0
FULL = "stan: publish refused, the channel is full"
BOUNDED = "remove_acked: true, refuse_when_full: true"


def configure(path: Path, channels: str, more: str = "", limits: str = "") -> tuple[str, ...]:
    """Write a configuration with these entries of `channels` and global `limits`, and return the options for it."""
    store_limits = f"store_limits {{ {limits}\n channels {{ {channels} }} }}"
    path.write_text(f"streaming {{\n allow_data_requests: true\n {more}\n {store_limits} }}")
    return ("-sc", str(path))


@contextmanager
def served(folder: Path, channels: str, store: str = "file", more: str = "") -> Iterator[ServerProcess]:
    """Run a server on an external NATS server, so that clients stay connected while it restarts."""
    options = configure(folder / "stan.conf", channels, more)
    if store in DRIVERS:
        options += sql_options(store, created(store))
    with (
        NatsProcess(configuration=f'jetstream {{ store_dir: "{folder}" }}' if "jetstream" in more else "") as nats,
        ServerProcess(
            store="SQL" if store in DRIVERS else "MEMORY" if store == "memory" else "FILE",
            nats_url=nats.url,
            monitoring=True,
            options=(*options, "-encrypt") if store == "encrypted" else options,
            environment=keys("secret") if store == "encrypted" else None,
        ) as server,
    ):
        yield server


@contextmanager
def two_groups(folder: Path, limits: str) -> Iterator[list[ServerProcess]]:
    """Run the single-node cluster groups `one` and `two`. The channels start in `one`."""
    with ExitStack() as running:
        nats, nodes = running.enter_context(NatsProcess()), []
        for name, entries in (("one", '">" {}'), ("two", "")):
            options = configure(folder / f"{name}.conf", entries, "partitioning: true", limits)
            options += ("-clustered", "-cluster_bootstrap", "-cluster_node_id", "a", "-cluster_group", name)
            options += ("-cluster_log_path", str(folder / name / "log"))
            node = ServerProcess(
                directory=folder / name, nats_url=nats.url, cluster_id=CLUSTER_ID, monitoring=True, options=options
            )
            nodes.append(running.enter_context(node))
        yield nodes


async def wait_stored(server: ServerProcess, channel: str, count: int, last: int) -> None:
    """Wait until the channel has exactly `count` messages, and `last` is its last sequence."""
    url = f"{server.monitoring_url}/streaming/channelsz?channel={channel}"
    await asyncio.to_thread(
        wait_page, url, lambda found: (found["msgs"], found["last_seq"]) == (count, last), timeout_s=DEADLINE_S
    )


async def admin(url: str, *words: str) -> Done:
    done = await asyncio.to_thread(in_process, *words, "--server", url)
    assert done.status == 0, done
    return done


async def wait_problem(server: ServerProcess, kind: str, *, is_listed: bool = True) -> None:
    url = f"{server.monitoring_url}/streaming/statusz"
    await asyncio.to_thread(
        wait_page, url, lambda found: any(one["kind"] == kind for one in found["problems"]) == is_listed
    )


async def reload(server: ServerProcess) -> None:
    mark = server.mark()
    os.kill(server.pid, signal.SIGHUP)
    await asyncio.to_thread(server.wait_for_log, "Reloaded", since=mark)
