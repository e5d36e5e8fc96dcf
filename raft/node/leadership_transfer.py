"""Chooses the member that takes over in a leadership transfer (Raft dissertation, section 3.10)."""

import asyncio
import logging
from collections.abc import Callable

from raft.consensus.replica import Replica
from raft.membership import Member

logger = logging.getLogger(__name__)


class LeadershipTransfer:
    """One attempt to transfer leadership. The leader accepts no proposals during the attempt."""

    def __init__(
        self,
        replica: Replica,
        *,
        is_up: Callable[[Member], bool],
        is_full: Callable[[Member], bool] = lambda _member: False,
        node_id: str = "",
    ) -> None:
        """Prepare to choose a successor to this leader. If `node_id` is given, only that node is eligible.

        A member whose disk is full is never eligible (O609).
        """
        self._is_full = is_full
        self._replica = replica
        self._node_id = node_id
        self._is_up = is_up
        self._finished = asyncio.Event()
        self.is_requested = False
        """Whether Raft's `TimeoutNow` has been sent to the successor. It can then be elected at any moment, so this
        leader can no longer rely on its lease."""

    def successor(self) -> Member | None:
        """Return an eligible member that has the whole log, once the whole log is committed.

        Returns None if no member is ready yet, or if a member has already been asked to take over.
        """
        sender, configuration, consensus = self._replica.sender, self._replica.configuration, self._replica.consensus
        if (
            self.is_requested
            or sender is None
            or configuration is None
            or consensus.commit_index < consensus.last_index
        ):
            return None
        for progress in sender.progress():
            member = progress.member
            if not self._may_lead(member) or member not in configuration.members:
                continue
            if progress.match_index == consensus.last_index:
                return member
        return None

    def finish(self) -> None:
        """Wake up `wait`, because this node is no longer the leader."""
        self._finished.set()

    @property
    def has_eligible_member(self) -> bool:
        """Whether any reachable member could take over."""
        configuration = self._replica.configuration
        return configuration is not None and any(map(self._may_lead, configuration.members))

    def _may_lead(self, member: Member) -> bool:
        return self._node_id in ("", member.node_id) and self._is_up(member) and not self._is_full(member)

    async def wait(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for this node's leadership to end. Return at once if no member is eligible."""
        if not self.has_eligible_member:
            return
        try:
            async with asyncio.timeout(timeout_s):
                await self._finished.wait()
        except TimeoutError:
            logger.warning("leadership transfer timed out seconds=%.1f", timeout_s)
