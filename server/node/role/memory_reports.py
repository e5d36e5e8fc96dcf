"""Exchanges memory usage with the other nodes, so that a leader does not fill a follower with deliveries (B486)."""

import asyncio
from typing import Final

from raft.node import RaftNode
from server.broker.delivery.clients.pacing import Memory
from server.runtime.timer import RepeatingTimer
from stan_common.memory_budget import MIB

INTERVAL_S: Final = 1.0
"""The interval between measurements. `pacing.REPORT_LAG_S` allows for it."""

STEPS_MIN: Final = 32
"""The fewest steps into which the limit is divided. Usage is rounded because every change is sent to every node."""

STEP_MAX_MIB: Final = 8
"""The size of a step of a large limit. It is well below `pacing.MARGIN_BYTES`, so rounding holds no deliveries back."""

LIMIT_MAX_MIB: Final = 2**32 - 1
"""The highest limit that fits into a hello, the periodic frame with which a node announces its status."""


class MemoryReports:
    """Reports this node's memory unless `memory` is None, and reads the reports of the other nodes."""

    def __init__(self, memory: Memory | None, raft: RaftNode, loop: asyncio.AbstractEventLoop) -> None:
        self._memory = memory
        self._raft = raft
        self._timer = RepeatingTimer(loop, INTERVAL_S, self._report)

    def start(self) -> None:
        if self._memory is not None:
            self._report()
            self._timer.start()

    def stop(self) -> None:
        self._timer.stop()

    def received(self) -> list[tuple[int, int]]:
        """Return the memory limit and the used bytes of each reachable node that reports them."""
        infos = self._raft.peer_infos().values()
        return [(info.memory_limit_mib * MIB, info.memory_used_mib * MIB) for info in infos if info.memory_limit_mib]

    def _report(self) -> None:
        """Announce this node's memory limit, and the next step above its usage, but no more than the limit."""
        assert self._memory is not None
        limit_mib = min(self._memory.limit_bytes // MIB, LIMIT_MAX_MIB)
        steps = max(STEPS_MIN, limit_mib // STEP_MAX_MIB)
        full_steps = self._memory.used_bytes() * steps // self._memory.limit_bytes
        used_steps = min(full_steps + 1, steps)
        self._raft.set_memory(limit_mib, limit_mib * used_steps // steps)
