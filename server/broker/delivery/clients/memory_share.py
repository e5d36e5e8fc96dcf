"""Divides the remaining memory among the clients that have a backlog in an embedded NATS server (B485)."""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from server.broker.delivery.clients import pacing
from server.broker.delivery.clients.pacing import ClientBacklogs, Memory
from server.broker.delivery.clients.subscriber import LONG_AGO_NS, ClientContact

logger = logging.getLogger(__name__)

WARNING_INTERVAL_NS: Final = 60_000_000_000
"""The minimum interval between warnings that deliveries wait for memory."""


@dataclass(slots=True, kw_only=True)
class MemoryShare:
    """Measures how many bytes may be in transit to each client. `Probes` holds back the clients that exceed them."""

    memory: Memory | None
    """None if there is no memory limit, or the NATS server is external."""
    follower_memory: Callable[[], Iterable[tuple[int, int]]]
    """Returns the memory limit and the used bytes of each reachable node that reports them."""
    monotonic_ns: Callable[[], int]
    limit_bytes: int = 0
    """The most bytes that may be in transit to any client while memory is nearly exhausted, and otherwise 0."""
    _backlogs: ClientBacklogs = field(default_factory=ClientBacklogs)
    _warned_ns: int = LONG_AGO_NS

    def count_backlog(self, contact: ClientContact, size: int, now_ns: int) -> None:
        """Record that a client's backlog is now `size` bytes."""
        if size != contact.counted_bytes:
            self._backlogs.add(size - contact.counted_bytes, now_ns)
            contact.counted_bytes = size

    def measure(self, clients: int, step_bytes: int) -> None:
        """Set the limit for this number of clients, each of which may be sent `step_bytes` at once."""
        margin_bytes = pacing.memory_margin(clients, step_bytes, self._backlogs.total_bytes)
        shares = []
        if self.memory is not None:
            used_bytes = self.memory.used_bytes()
            shares.append(pacing.memory_share(self.memory.limit_bytes, used_bytes, clients, margin_bytes))
        if self._backlogs.total_bytes > pacing.SMALL_BYTES:  # otherwise backlogs are not what fills a follower
            growth_bytes = self._backlogs.growth_bytes(self.monotonic_ns())
            shares.append(pacing.follower_share(self.follower_memory(), growth_bytes, clients, margin_bytes))
        # A share of 0 means that no limit is needed.
        self.limit_bytes = min(filter(None, shares), default=0)

    def warn_of_holding_back(self, contact: ClientContact, now_ns: int) -> None:
        if now_ns >= self._warned_ns + WARNING_INTERVAL_NS:
            self._warned_ns = now_ns
            logger.warning(
                "memory is nearly exhausted, holding back deliveries to clients with a backlog: client=%s bytes=%d",
                contact.client_id, contact.transit_bytes,
            )  # fmt: skip
