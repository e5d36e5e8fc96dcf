"""Detects a prolonged outage of the leader's database, so that a node with a working database can take over."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

CHECK_INTERVAL_S: Final = 1.0
"""The interval between checks of the database's state, in seconds."""

FAILED_CHECKS_MAX: Final = 5
"""The number of consecutive failed checks that count as an outage. A database restart should not change the leader."""


@dataclass(slots=True)
class DatabaseWatch:
    """Polls the database's state, and calls `on_outage` after each failed check from FAILED_CHECKS_MAX onwards.

    `current_error` returns the database's error message, or "" while the database works.
    """

    current_error: Callable[[], str]
    on_outage: Callable[[], None]
    loop: asyncio.AbstractEventLoop
    _failed_checks: int = field(default=0, init=False)
    _timer: asyncio.TimerHandle | None = field(default=None, init=False)

    def start(self) -> None:
        self._timer = self.loop.call_later(CHECK_INTERVAL_S, self.start)
        self._failed_checks = self._failed_checks + 1 if self.current_error() else 0
        if self._failed_checks >= FAILED_CHECKS_MAX:
            self.on_outage()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
