"""Runs monitoring's background work, which continues while nobody is connected to the monitoring port."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from server.runtime.timer import aligned_delay

from .response import Fragments

logger = logging.getLogger(__name__)

RETRY_S: Final = 10.0


class Periodic:
    """Repeats a job, which returns the number of seconds until its next run. `aligned_delay` may shorten it."""

    def __init__(self, name: str, job: Callable[[], Awaitable[float]]) -> None:
        self._name = name
        self._job = job
        self._woken = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self, delay_s: float) -> None:
        self._task = asyncio.create_task(self._repeat(delay_s), name=self._name)

    def wake(self) -> None:
        """Run the job now. If it is already running, run it again as soon as it finishes."""
        self._woken.set()

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))

    async def _repeat(self, delay_s: float) -> None:
        loop = asyncio.get_running_loop()
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(aligned_delay(loop.time(), delay_s)):
                    await self._woken.wait()
            self._woken.clear()
            try:
                delay_s = await self._job()
            except Exception:  # top level of the task; the node can serve clients without it
                logger.exception("the %s failed, retrying in %gs", self._name, RETRY_S)
                delay_s = RETRY_S


async def run_in_slices(steps: Fragments) -> float:
    """Run the generator `steps` to its end, one step per loop iteration. Return its estimated CPU time in seconds."""
    cost_us = 0.0
    for step in steps:
        cost_us += step.cost_us
        await asyncio.sleep(0)
    return cost_us / 1e6
