"""Decides how many bytes may be in transit to a client (B465). Pure.

NATS disconnects a client whose backlog it cannot write in time, and MaxInflight counts only messages. A limit prevents
that, but it also withholds messages from a healthy client that is slow to confirm them, which channel limits may remove
meanwhile. A client is therefore *paced* only once it has been dropped, or if the operator asks for it.

The embedded NATS server holds the backlogs in memory. While that is nearly exhausted, each client therefore has a
second limit, its *share* of the rest (B485). It withholds nothing from a client whose backlog still fits. A
follower's NATS server holds the backlogs of its own clients, so the followers' memory counts too (B486).
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, Protocol

from stan_common.memory_budget import scaled

EVIDENCE_BYTES: Final = 1024 * 1024
"""The unconfirmed bytes from which a client has a *backlog*, and is probed even if it is not paced."""

EVIDENCE_NS: Final = 5_000_000_000
"""A backlog that has lasted this long can be the reason for a lost connection. By default, NATS waits for 10 s."""

DROPPED_MAX: Final = 1024
"""The most client IDs that stay paced for their next session."""

LIMIT_MIN_BYTES: Final = 64 * 1024
"""The first and lowest limit, and the size of one step of deliveries to a paced client."""

LIMIT_MAX_BYTES: Final = scaled(16 * 1024 * 1024, at_least=1024 * 1024)
"""The highest limit. By default, NATS disconnects a client at 64 MB."""

LIMIT_NS: Final = 2_000_000_000
"""The time that the bytes in transit should take to arrive."""

MARGIN_BYTES: Final = 32 * 1024 * 1024
"""The fixed part of the *margin*, which is the free memory below which shares apply."""

MARGIN_STEPS: Final = 3
"""The steps of deliveries that each client with a backlog adds to that margin.

A client gets one more step before it waits, and at least a whole message. The others allow for the copies that exist on
the way to NATS.
"""

RESERVED_BYTES: Final = 4 * 1024 * 1024
"""The memory that is not shared out, because the programs' code and the kernel need it."""

SMALL_BYTES: Final = 8 * 1024 * 1024
"""The backlog that NATS accepts for one client under the lowest memory limit, where memory is always scarce (O882)."""

REPORT_LAG_S: Final = 3
"""The seconds, including the current one, whose deliveries a follower's memory report may not reflect yet."""


class Memory(Protocol):
    """The memory that the embedded NATS server shares with this server. `MemoryGauge` implements it."""

    @property
    def limit_bytes(self) -> int: ...
    def used_bytes(self) -> int: ...


def memory_margin(clients: int, step_bytes: int, backlog_bytes: int) -> int:
    """Return the memory that should stay free while `clients` have backlogs of `backlog_bytes` in total.

    `step_bytes` is the most that a client is sent at once.

    If backlogs fill the memory, they must leave room for a burst of publishes or a backup. If something else fills it,
    a large margin would withhold deliveries that fit. The margin therefore grows with the backlogs.
    """
    return MARGIN_BYTES + MARGIN_STEPS * clients * step_bytes + backlog_bytes // 2


def memory_share(limit_bytes: int, used_bytes: int, clients: int, margin_bytes: int) -> int:
    """Return the bytes that each of `clients` may have in transit, or 0 while enough memory is free.

    Enough is `margin_bytes` or a quarter of the limit, whichever is less.

    The shares add up to a quarter of the free memory, because one step of deliveries may exceed each by as much again,
    and NATS needs more memory than the bytes that it holds. A total of SMALL_BYTES is allowed until the free memory is
    half of that, because the backlogs are already part of `used_bytes`. EVIDENCE_BYTES are always allowed: memory that
    something else holds stays scarce, and a distant client must still keep up.
    """
    free_bytes = limit_bytes - used_bytes
    if free_bytes >= min(limit_bytes // 4, margin_bytes):
        return 0

    free_bytes -= RESERVED_BYTES
    total_bytes = max(free_bytes // 4, min(2 * free_bytes, SMALL_BYTES), EVIDENCE_BYTES)
    return max(total_bytes // max(clients, 1), LIMIT_MIN_BYTES)


def follower_share(reports: Iterable[tuple[int, int]], growth_bytes: int, clients: int, margin_bytes: int) -> int:
    """Return the least share that the followers' memory allows, or 0. `reports` holds their limits and used bytes.

    The leader does not know where a client is connected, so recent growth counts against every follower. For the same
    reason, a client without a backlog never waits.
    """
    shares = (memory_share(limit, used + growth_bytes, clients, margin_bytes) for limit, used in reports)
    return min((max(share, EVIDENCE_BYTES) for share in shares if share), default=0)


@dataclass(slots=True)
class ClientBacklogs:
    """The total of the clients' backlogs, and its recent growth.

    The first EVIDENCE_BYTES of each client are left out, because even a healthy client is not asked to confirm them.
    """

    total_bytes: int = 0
    _second: int = 0
    _lows: deque[int] = field(default_factory=lambda: deque([0], maxlen=REPORT_LAG_S))
    """The lowest total in each of the last seconds, up to `_second`."""

    def add(self, size: int, now_ns: int) -> None:
        """Change the total by `size`, which may be negative."""
        self._advance(now_ns)
        self.total_bytes += size
        self._lows[-1] = min(self._lows[-1], self.total_bytes)

    def growth_bytes(self, now_ns: int) -> int:
        """Return how far the total is above its lowest value of the last REPORT_LAG_S seconds."""
        self._advance(now_ns)
        return self.total_bytes - min(self._lows)

    def _advance(self, now_ns: int) -> None:
        """Add an item to `_lows` for each second that has begun since the last call."""
        second = now_ns // 1_000_000_000
        self._lows += [self.total_bytes] * min(second - self._second, REPORT_LAG_S)
        self._second = second


def is_drop(backlog_bytes: int, backlog_ns: int) -> bool:
    """Return whether NATS may have dropped a client that lost its connection with a backlog of this size and age."""
    return backlog_ns >= EVIDENCE_NS or backlog_bytes >= 2 * LIMIT_MAX_BYTES


def next_limit(limit: int, arrived_bytes: int, elapsed_ns: int) -> int:
    """Return the limit that fits the rate at which bytes have just arrived. It at most doubles."""
    fitting_bytes = arrived_bytes * LIMIT_NS // max(elapsed_ns, 1)
    return max(min(fitting_bytes, 2 * limit, LIMIT_MAX_BYTES), LIMIT_MIN_BYTES)
