"""Transfers leadership to another node while this node keeps running as a follower.

A leader steps down when it cannot repair its store (O912) or use its database (B238), when it alone is short of disk
space (O962), or at an operator's request.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import suppress
from typing import Final

from raft.consensus.admission import LEADERSHIP_LOST, NOT_LEADER, MembershipCallback
from raft.node import RaftNode
from raft.space import SpaceLevel
from server.config.units import quote
from server.runtime.timer import RepeatingTimer
from store.store import Store

logger = logging.getLogger(__name__)


PAUSE_S: Final = 60.0
PAUSE_MAX_S: Final = 3600.0
"""The longest delay between a node's automatic step-downs. The delay starts at `PAUSE_S` and doubles.

It keeps leadership from rotating constantly if every node has the same fault. Operators' requests are not delayed.
"""

TRANSFER_TIMEOUT_S: Final = 2.0
"""Time that another node has to take over, in seconds. After that, this node steps down in any case."""

PREFERRED_TIMEOUT_S: Final = 1.0
"""Time that the node which holds the clients' requests has to take over, before any other node may."""

STOP_WAIT_S: Final = 6.0
"""The longest time for which a shutdown waits for a transfer in progress."""

SUCCESSOR_LAG_MAX: Final = 1000
"""Maximum number of log entries by which the target of an operator's leadership transfer may lag.

The target can catch up on this many entries while the leader completes the client requests in progress.
"""


DATABASE_CHECK_S: Final = 1.0

FAILED_CHECKS_MAX: Final = 5
"""A leader steps down after this many failed database checks in a row, enough to outlast a database restart."""


class StepDown:
    """Hands leadership to another node when this one cannot serve, or when an operator requests it.

    The object lives as long as the node, so that the delay between automatic transfers carries over between terms.
    """

    def __init__(
        self,
        node: RaftNode,
        loop: asyncio.AbstractEventLoop,
        *,
        end_leadership: Callable[[Sequence[str]], Awaitable[str]],
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        """`end_leadership` is awaited before each transfer, to finish client requests and stop serving.

        It receives the IDs of the possible successors, and returns the one that is holding the later requests, or "".
        """
        self._node = node
        self._loop = loop
        self._end_leadership = end_leadership
        self._on_fatal = on_fatal
        self._task: asyncio.Task[None] | None = None
        self._next_s = float("-inf")
        """The earliest time for an automatic step-down. After `stop` it is infinity, which refuses requests too."""
        self._pause_s = PAUSE_S

    def begin(self, reason: str = "this node cannot read a message", node_id: str = "") -> None:
        """Step down because this leader cannot serve clients. `reason` is logged, and `node_id` is the successor.

        Do nothing if no other member can take over, or if the backoff since the last automatic step-down has not ended.
        """
        now = self._loop.time()
        if now < self._next_s or self._is_busy or not self._successors():
            return
        self._next_s = now + self._pause_s
        self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)
        self.transfer_to(node_id, reason)

    def transfer_to(self, node_id: str, reason: str) -> None:
        """Step down without the backoff. The caller has just checked that `node_id` can take over."""
        logger.warning("transferring leadership because %s", reason)
        self._task = self._loop.create_task(self._run(node_id, done=lambda _error: None))

    def current_member(self, node_ids: Container[str]) -> str:
        """Return the most up-to-date one of `node_ids` if it can take over from this node now, and otherwise ""."""
        return next((name for name in self.candidates() if name in node_ids and self._refusal(name) is None), "")

    def reset_backoff(self) -> None:
        """Allow an automatic step-down at once, because the fault that caused the earlier ones has been repaired."""
        if self._next_s != float("inf"):
            self._next_s = float("-inf")
            self._pause_s = PAUSE_S

    def request(self, node_id: str, done: MembershipCallback) -> None:
        """Handle an operator's request to transfer leadership to `node_id`, or to any other node if it is empty.

        `done` is called with None once this node has stepped down, or at once if it is the requested node. If the
        request is refused, `done` is called with the reason and this node remains the leader.
        """
        if node_id == self._node.member.node_id:
            done(None)
            return
        refusal = self._refusal(node_id)
        if refusal is not None:
            done(refusal)
            return
        logger.info("transferring leadership at an operator's request: node=%s", node_id or "any")
        self._task = self._loop.create_task(self._run(node_id, done))

    async def stop(self) -> None:
        """Finish any transfer in progress and refuse further ones, because the node is shutting down."""
        self._next_s = float("inf")
        if self._task is not None:
            await asyncio.wait([self._task], timeout=STOP_WAIT_S)
            self._task.cancel()
            with suppress(asyncio.CancelledError):
                await self._task

    @property
    def _is_busy(self) -> bool:
        return self._task is not None and not self._task.done()

    def _successors(self) -> dict[str, int]:
        """Return the lag, in log entries, of each other member that is reachable and can receive entries."""
        statistics, full = self._node.statistics(), self._full_ids()
        return {
            peer.node_id: statistics.last_index - peer.match_index
            for peer in statistics.peers
            if peer.is_up
            and peer.node_id in statistics.members
            and peer.node_id not in full
            and not peer.needs_snapshot
        }

    def candidates(self) -> list[str]:
        """Return the IDs of the members that could take over, with the most up-to-date one first.

        A member that is short of disk space comes after the other current ones, because it would step down again.
        """
        lags = self._successors()
        short = {member.node_id for member, info in self._node.peer_infos().items() if info.space is not SpaceLevel.OK}
        return sorted(lags, key=lambda node_id: (node_id in short or lags[node_id] > SUCCESSOR_LAG_MAX, lags[node_id]))

    def _full_ids(self) -> set[str]:
        """Return the IDs of the other members that report a full disk (O609)."""
        configuration = self._node.configuration
        members = () if configuration is None else configuration.members
        return {member.node_id for member in members if self._node.is_full(member)}

    def _refusal(self, node_id: str) -> str | None:
        """Return why leadership cannot be transferred to `node_id` (to any node, if it is empty), or None if it can.

        Checking first spares clients an outage for a transfer that would fail. The message is sent in the reply.
        """
        if not self._node.is_serving or self._next_s == float("inf"):
            return NOT_LEADER
        if self._is_busy:
            return "leadership is being handed over already"

        configuration, successors = self._node.configuration, self._successors()
        if node_id and (configuration is None or configuration.find(node_id) is None):
            return "it is no member of the cluster"
        lags = [lag for successor_id, lag in successors.items() if node_id in ("", successor_id)]
        if not lags:
            return self._why_no_successor(node_id)
        is_lagging = min(lags) > SUCCESSOR_LAG_MAX
        return f"{min(lags)} log entries are missing there, allowed: {SUCCESSOR_LAG_MAX}" if is_lagging else None

    def _why_no_successor(self, node_id: str) -> str:
        full = sorted(full_id for full_id in self._full_ids() if node_id in ("", full_id))
        if full:
            return f"the disk is full on {', '.join(map(quote, full))}"
        for peer in self._node.statistics().peers:
            if node_id in ("", peer.node_id) and peer.is_up and peer.needs_snapshot:
                return f"node {quote(peer.node_id)} is still catching up"
        return "it cannot be reached" if node_id else "no other member can be reached"

    async def _run(self, node_id: str, done: MembershipCallback) -> None:
        term = self._node.term
        try:
            successor = await self._end_leadership([node_id] if node_id else self.candidates())
            if self._node.term != term:  # leadership was already lost, and a later one must not be ended
                done(LEADERSHIP_LOST)
                return
            if successor and not node_id:
                await self._node.transfer(PREFERRED_TIMEOUT_S, node_id=successor)
            await self._node.transfer(TRANSFER_TIMEOUT_S, keep_running=True, node_id=node_id)
            done(None)
        except Exception as error:  # noqa: BLE001  top level of the task: any error stops the node
            self._on_fatal(error)


def database_watch(loop: asyncio.AbstractEventLoop, store: Store, step_down: StepDown) -> RepeatingTimer:
    """Return a timer that makes a leader step down during a prolonged outage of its database."""
    failed_checks = 0

    def check() -> None:
        nonlocal failed_checks
        failed_checks = failed_checks + 1 if store.write_error else 0
        if failed_checks >= FAILED_CHECKS_MAX:
            step_down.begin("this node's database is not responding")

    return RepeatingTimer(loop, DATABASE_CHECK_S, check)
