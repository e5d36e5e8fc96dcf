"""The cases that the memory margin must satisfy together (B485, B486).

A margin can be wrong in two directions. If it is too small, backlogs leave no room for other work, and the kernel kills
a process. If it is too large, the leader withholds deliveries that fit, and channel limits remove them.
`test_memory_margin.py` runs the table on a model, and `tools/soak memory` on real servers.
"""

from dataclasses import dataclass
from itertools import product
from typing import Final

from stan_common.memory_budget import MIB

MESSAGE_BYTES: Final = {"small": 4000, "large": 500_000}


@dataclass(frozen=True, slots=True)
class Cell:
    """One node under a memory limit, whose subscribers have stopped reading their sockets."""

    limit_mib: int
    filler: str
    """What fills the memory: the subscribers' "backlogs", or a "neighbour" in the same container."""
    messages: str
    role: str

    def __str__(self) -> str:
        return f"{self.limit_mib}-{self.filler}-{self.messages}-{self.role}"

    @property
    def limit_bytes(self) -> int:
        return self.limit_mib * MIB

    @property
    def message_bytes(self) -> int:
        return MESSAGE_BYTES[self.messages]

    @property
    def occupied_bytes(self) -> int:
        """The usage to which a neighbour brings the container."""
        return self.limit_bytes * 4 // 5

    @property
    def subscribers(self) -> int:
        """The number of clients. It keeps each backlog below the size at which NATS disconnects a client."""
        return max(8, self.limit_mib // 64) if self.filler == "backlogs" else 8

    @property
    def count(self) -> int:
        """The messages for each subscriber. In all, they equal the limit, or a third of what a neighbour leaves."""
        total_bytes = self.limit_bytes if self.filler == "backlogs" else (self.limit_bytes - self.occupied_bytes) // 3
        return total_bytes // self.subscribers // self.message_bytes

    @property
    def must_deliver_all(self) -> bool:
        """Whether nothing may be withheld. Under lower limits, a neighbour leaves little more than the fixed margin."""
        return self.filler == "neighbour" and self.limit_mib >= 512


CELLS: Final = tuple(
    Cell(*values)
    for values in product((128, 256, 512, 1024), ("backlogs", "neighbour"), MESSAGE_BYTES, ("leader", "follower"))
)
