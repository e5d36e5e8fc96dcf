"""Decides how many bytes may be in transit to a client (B465). Pure.

NATS disconnects a client whose backlog it cannot write in time, and MaxInflight counts only messages. A limit prevents
that, but it also withholds messages from a healthy client that is slow to confirm them, which channel limits may remove
meanwhile. A client is therefore *paced* only once it has been dropped, or if the operator asks for it.
"""

from typing import Final

from store.memory_budget import scaled

EVIDENCE_BYTES: Final = 1024 * 1024
"""The unconfirmed bytes at which a client that is not paced is probed. If it misses that probe, it was dropped."""

LIMIT_MIN_BYTES: Final = 64 * 1024
"""The first and lowest limit, and the size of one step of deliveries to a paced client."""

LIMIT_MAX_BYTES: Final = scaled(16 * 1024 * 1024, at_least=1024 * 1024)
"""The highest limit. By default, NATS disconnects a client at 64 MB."""

LIMIT_NS: Final = 2_000_000_000
"""The time that the bytes in transit should take to arrive. By default, NATS disconnects a client after 10 s."""


def next_limit(limit: int, arrived_bytes: int, elapsed_ns: int) -> int:
    """Return the limit that fits the rate at which bytes have just arrived. It at most doubles."""
    return max(min(arrived_bytes * LIMIT_NS // max(elapsed_ns, 1), 2 * limit, LIMIT_MAX_BYTES), LIMIT_MIN_BYTES)
