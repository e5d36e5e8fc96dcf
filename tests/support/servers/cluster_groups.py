"""Configures cluster groups that share a cluster ID, and moves channels between them."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.support.checkers.history import History
from tests.support.commands.admin_process import Done, in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.three_nodes import ThreeNodes

CLUSTER_ID = "shared"


def configuration(folder: Path, *channels: str, more: str = "") -> tuple[str, str]:
    """Write a configuration file with this channel list and `more` settings, and return the options that name it."""
    folder.mkdir(exist_ok=True)
    entries = ", ".join(f'"{channel}": {{}}' for channel in channels)
    file = folder / f"{channels[0]}.conf"
    file.write_text(f"streaming {{ partitioning: true, store_limits {{ channels {{ {entries} }} }}, {more} }}")
    return "-c", str(file)


def group_of(nats: NatsProcess, folder: Path, name: str, channels: Sequence[str], more: str = "") -> ThreeNodes:
    """Create a cluster group of three nodes. Every cluster group uses the same node IDs."""
    options = (*configuration(folder, *channels, more=more), "-cluster_group", name, "-allow_data_requests")
    options += ("-hbi", "1h")  # or a client that one test leaves behind times out during a later one
    return ThreeNodes(nats=nats, cluster_id=CLUSTER_ID, options=options)


def command(url: str, *names: str, to: str, run: Callable[..., Done] = in_process) -> Done:
    """Run `channels move` as an operator does."""
    return run("channels", "move", *names, "--to", to, "--server", url, "--cluster", CLUSTER_ID)


def move(url: str, *names: str, to: str) -> None:
    """Move the channels and wait until the move is complete."""
    found = command(url, *names, to=to)
    assert found.status == 0, found
    assert all(line.startswith("stan-admin: Moving channel") for line in found.err.splitlines()), found


async def more_publishes(history: History) -> None:
    """Wait until each publisher has had several windows of messages acknowledged."""
    wanted = len(history.publishes) + 200
    async with asyncio.timeout(30):
        while len(history.publishes) < wanted:
            await asyncio.sleep(0.01)
