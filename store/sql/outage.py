"""Retries work while the database is failing, and logs the errors without flooding the log.

Applied entries must not be lost or acknowledged before they are stored, so the same work is repeated until it succeeds
(O565). A write is abandoned only when the process shuts down.
"""

import logging
import threading
from collections.abc import Callable
from time import monotonic, monotonic_ns, sleep
from typing import Final

from stan_common.go_text import SECOND_NS
from stan_common.rate_limit import RateLimit
from store.errors import DatabaseError, DatabaseLostError, DatabaseUnreachableError

logger = logging.getLogger(__name__)

PAUSE_MIN_S: Final = 0.05
PAUSE_MAX_S: Final = 1.0
"""Maximum pause between attempts, in seconds. The pause starts at PAUSE_MIN_S and doubles after each attempt."""

LOG_INTERVAL_NS: Final = 30 * SECOND_NS

STOP_TIMEOUT_S: Final = 3.0
"""Time for which retries continue after shutdown has begun, in seconds."""

START_ATTEMPTS: Final = 5
"""Maximum number of attempts at a start-up step that keeps losing its database connection."""

STALL_MIN_S: Final = 1.0
"""A connection attempt that fails faster than this was refused rather than timed out, so start-up does not retry it."""


def repeat_if_lost[T](step: Callable[[], T]) -> T:
    """Run the start-up `step`, and retry if it loses its connection. It must be safe to repeat after a commit (O565).

    A healthy database can time out if this process is paused or starved of CPU. A refused connection is not retried.
    """
    for _ in range(START_ATTEMPTS - 1):
        begin = monotonic()
        try:
            return step()
        except DatabaseLostError as error:
            if isinstance(error, DatabaseUnreachableError) and monotonic() - begin < STALL_MIN_S:
                raise
            logger.warning("retrying during start-up: %s", error)
    return step()


class Outage:
    """The retry loop of one thread that cannot continue without the database.

    `reason` is the error that is being retried, or empty if there is none.
    """

    def __init__(self, place: str, stopping: threading.Event, timeout_s: float = float("inf")) -> None:
        self._place = place
        self._stopping = stopping
        self._timeout_s = timeout_s
        self.reason = ""

    def retry[T](self, work: Callable[[], T]) -> T:
        """Call `work` until it succeeds, and return its result.

        Raises the last DatabaseError when this object's timeout expires, or STOP_TIMEOUT_S after shutdown began.
        """
        begin = monotonic()
        deadline = begin + self._timeout_s
        pause_s = PAUSE_MIN_S
        log_limit = RateLimit(LOG_INTERVAL_NS, keys_max=1)  # an error that differs from the last is logged at once
        while True:
            try:
                result = work()
            except DatabaseError as error:
                now = monotonic()
                if log_limit.admit(str(error), monotonic_ns()) is not None:
                    logger.error("%s", error)  # noqa: TRY400  a traceback does not explain a database error
                self.reason = str(error)
                if self._stopping.is_set():
                    deadline = min(deadline, now + STOP_TIMEOUT_S)
                if now >= deadline:
                    raise
            else:
                if self.reason:
                    logger.warning("%s is available again after %.1f s", self._place, monotonic() - begin)
                    self.reason = ""
                return result
            if self._stopping.is_set():
                sleep(pause_s)
            else:
                self._stopping.wait(pause_s)
            pause_s = min(2 * pause_s, PAUSE_MAX_S)
