"""Reaps orphaned zombie processes when the server runs as PID 1 of a container.

The kernel makes PID 1 the parent of every process whose parent has exited. When such a process exits, it remains a
zombie until PID 1 waits for it. Here, orphans are the processes left behind by an embedded nats-server that has exited,
or by `docker exec`.

The server's own children must be left to the code that started them, which waits for them promptly. A zombie is
therefore treated as an orphan only if it is found by two consecutive checks.
"""

import asyncio
import logging
import os
import sys
from contextlib import suppress
from typing import Final

from server.runtime.timer import RepeatingTimer

logger = logging.getLogger(__name__)

INIT_PID: Final = 1

CHECK_INTERVAL_S: Final = 5.0
"""The interval between checks for zombies. The server waits for its own children much sooner than this."""


def orphan_reaper(loop: asyncio.AbstractEventLoop) -> RepeatingTimer:
    previous = 0

    def check() -> None:
        nonlocal previous
        zombie = _find_zombie()
        if zombie and zombie == previous:
            os.waitpid(zombie, 0)  # does not block, because the process has exited
            logger.debug("reaped orphaned process pid=%d", zombie)
            zombie = _find_zombie()
        previous = zombie

    return RepeatingTimer(loop, CHECK_INTERVAL_S, check)


def _find_zombie() -> int:
    """Return the PID of a zombie child without reaping it, or 0 if there is none."""
    if sys.platform == "linux":  # elsewhere, the server is never the init process
        with suppress(ChildProcessError):
            child = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            return child.si_pid if child is not None else 0
    return 0
