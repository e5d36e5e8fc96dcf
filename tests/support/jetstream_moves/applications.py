"""Controls the applications of a round, which use nats-py and the Python client in a process of their own."""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from tests.support.clients.builds import CLIENTS, stan_client
from tests.support.jetstream_faults.clients import PATIENCE_S, StalledError
from tests.support.jetstream_moves.checker import History, Processing, Publish


class Applications:
    """Starts and stops the publisher and the workers, and adds what they report to a history."""

    def __init__(self, process: asyncio.subprocess.Process, history: History) -> None:
        self._process = process
        self._history = history
        self._done = asyncio.Semaphore(0)

    async def request(self, verb: str, name: str, side: str) -> None:
        """`start` or `stop` one version of an application, and wait until that is done. Raises StalledError."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{verb} {name} {side}\n".encode())
        try:
            await asyncio.wait_for(self._done.acquire(), PATIENCE_S)
        except TimeoutError:
            raise StalledError(f"not within {PATIENCE_S:.0f} s: {verb} {name} on {side}") from None

    async def read(self) -> None:
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            kind, *fields = json.loads(line)
            if kind == "publish":
                self._history.publishes.append(Publish(*fields))
            elif kind == "processing":
                self._history.processings.append(Processing(*fields))
            else:
                self._done.release()
        raise StalledError("the applications have exited")


@asynccontextmanager
async def running_applications(
    stan_urls: str, jetstream_urls: str, history: History, log: Path
) -> AsyncIterator[Applications]:
    """Run the applications' process, whose errors go to the file `log`."""
    with log.open("w") as errors:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, CLIENTS / "moving_applications.py", stan_urls, jetstream_urls),
            env=os.environ | stan_client().environment,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=errors,
        )
    applications = Applications(process, history)
    try:
        async with asyncio.TaskGroup() as tasks:
            reading = tasks.create_task(applications.read())
            yield applications
            reading.cancel()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
