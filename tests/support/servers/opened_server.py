"""Opens a server within the test's process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import NoReturn

from server.config.models.model import Options
from server.node.app import Server
from server.node.startup.early_start import EarlyStart
from server.runtime.loop_timing import TimedSelector


def unread() -> NoReturn:
    """Stand in for reading the configuration, which these tests never reload."""
    raise AssertionError


@asynccontextmanager
async def opened(options: Options, read_config=unread) -> AsyncIterator[tuple[EarlyStart, Server]]:
    """Yield a server that has not started yet, and stop it afterwards."""
    loop = asyncio.get_running_loop()
    early = EarlyStart(options, read_config, loop)
    node = Server(early, loop, TimedSelector())
    try:
        await early.open()
        yield early, node
    finally:
        await early.begin_stop()
        await node.stop()
        await early.stops.aclose()
