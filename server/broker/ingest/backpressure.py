"""Decides when to pause reading from NATS, and when to refuse publishes. Pure.

The backlog, which is the client input that has not yet gone into a log entry, is bounded. At the bound the server
pauses reading, so the NATS server buffers further input and slows the publishers down. However, NATS disconnects a
client that does not read for too long, and the buffered input is then lost without a reply. After PAUSE_MAX_NS the
server therefore resumes reading and refuses publishes while the backlog is full. It pauses again only after a quarter
of the maximum backlog has drained. As a result, a store that is merely slower than the publishers slows them down,
while a stalled store causes publishes to be refused.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from stan_common.memory_budget import scaled

WAITING_MAX_BYTES: Final = scaled(64 * 1024 * 1024, at_least=2 * 1024 * 1024)
"""The maximum backlog, which one socket read may exceed. By default, NATS buffers the same amount for each client."""

PAUSE_MAX_NS: Final = 1_000_000_000
"""The longest pause in reading. It exceeds an ordinary disk stall, and is a tenth of what NATS tolerates by default."""


class Intake(Enum):
    """How much client input the server currently accepts."""

    ALL = "all"
    NOTHING = "nothing is read"
    NO_PUBLISHES = "publishes are refused"


@dataclass(slots=True)
class BackpressurePolicy:
    """Decides which input to accept, from when the backlog became full and how much has drained since then."""

    _full_since_ns: int | None = None
    """When the latest pause began, or None if enough has drained since then to allow another one."""
    _waiting_bytes: int = 0
    """The size of the backlog at the previous call of `intake`."""
    _drained_bytes: int = 0
    """The sum of the backlog's decreases since the latest pause began."""

    def intake(self, waiting_bytes: int, now_ns: int) -> Intake:
        """Return which input to accept, given a backlog of `waiting_bytes` that are not yet in a log entry."""
        self._drained_bytes += max(0, self._waiting_bytes - waiting_bytes)
        self._waiting_bytes = waiting_bytes
        if self._drained_bytes >= WAITING_MAX_BYTES // 4:
            self._full_since_ns = None

        if waiting_bytes < WAITING_MAX_BYTES:
            return Intake.ALL
        if self._full_since_ns is None:
            self._full_since_ns = now_ns
            self._drained_bytes = 0
        if now_ns - self._full_since_ns < PAUSE_MAX_NS:
            return Intake.NOTHING
        return Intake.NO_PUBLISHES
