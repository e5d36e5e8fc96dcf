"""Does a leader's work: starting and ending its service, the lease, membership changes and leadership transfer.

`NodeEvents.on_leading` is called when the leader has applied the no-op entry of its term, because only then has it
applied all earlier commits. When leadership ends, `on_lost` is called first. Every waiting proposal then completes as
`Unknown`: it may or may not be committed.
"""

import asyncio
import logging
from typing import Protocol

from raft.consensus.admission import Admission
from raft.consensus.replica import Replica
from raft.membership import Member
from raft.messages import Message, TimeoutNow

from .driver import Driver
from .events import NodeEvents
from .lease_keeper import LeaseKeeper
from .proposals import Proposals

logger = logging.getLogger(__name__)


class LeaderOwner(Protocol):
    """What `LeaderRole` needs from its node. `raft.node.node.RaftNode` implements it."""

    def is_up(self, member: Member) -> bool: ...
    def is_full(self, member: Member) -> bool: ...
    def send_now(self, member: Member, message: Message) -> None: ...
    def configure_peers(self) -> None: ...


class LeaderRole:
    """Does a node's work as Raft leader, from its election until it steps down. One object serves all terms."""

    def __init__(  # keyword-only collaborators
        self,
        *,
        node: LeaderOwner,
        replica: Replica,
        driver: Driver,
        lease: LeaseKeeper,
        admission: Admission,
        proposals: Proposals,
        events: NodeEvents,
    ) -> None:
        self._replica = replica
        self._node = node
        self._consensus = replica.consensus
        self._driver = driver
        self._lease = lease
        self._admission = admission
        self._proposals = proposals
        self._events = events
        self._transfer: LeadershipTransfer | None = None
        self.is_serving = False
        """Whether this node is the leader and has applied the no-op of its term: from `on_leading` until `on_lost`."""
        self.is_stopped = False
        """Whether proposals are refused because the node is shutting down or transferring leadership."""

    def begin_if_ready(self, applied_index: int) -> None:
        """Start serving clients if this newly elected leader has applied the no-op entry that begins its term."""
        noop_index = self._consensus.noop_index
        if not self.is_stopped and noop_index is not None and applied_index >= noop_index:
            self.is_serving = True
            self._lease.begin()
            self._admission.begin()
            self._events.on_leading(self._consensus.term)
            self._lease.update()

    def end(self) -> None:
        """Stop serving as leader, and report an outcome to every pending proposal, membership change and transfer."""
        self._lease.end()
        if self.is_serving:
            self.is_serving = False
            self._events.on_lost()

        self._admission.end()
        self._proposals.abandon()
        if self._transfer is not None:
            self._transfer.finish()

    def response_received(self) -> None:
        """After an append response, renew the lease and continue any leadership transfer or membership change."""
        if not self._consensus.is_leader:
            return
        self._lease.answered()
        if self._transfer is not None:
            self._request_election()
        if self._admission.is_busy:
            self.advance_admission()

    def commit_reported(self, index: int, term: int) -> None:
        """Apply the entries that a member knows to be committed. This leader may be unable to commit without it."""
        if self._consensus.is_leader and index > self._consensus.commit_index and self._replica.log_has(index, term):
            self._consensus.raise_commit(index)
            self._driver.tick_soon()

    def advance_admission_if_busy(self) -> None:
        if self._admission.is_busy:
            self.advance_admission()

    def advance_admission(self) -> None:
        """Take the next step in adding or removing cluster members, and update the lease and peer connections."""
        self._admission.advance()
        self._lease.update()  # a leader that is now the only member gets no response that would renew its lease
        self._node.configure_peers()
        if self._admission.is_self_removed:
            self._events.on_removed()
        self._driver.tick_soon()

    async def transfer(self, timeout_s: float, *, keep_running: bool, node_id: str) -> bool:
        """Try for `timeout_s` to hand over to `node_id`, or to any member if empty. Return whether leadership ended.

        With `keep_running`, this node then becomes a follower in any case. Otherwise it keeps refusing proposals.
        """
        self.is_stopped = True
        if self._replica.sender is not None and self._replica.configuration is not None and not self._driver.is_closed:
            self._transfer = LeadershipTransfer(self._replica, self._node, node_id)
            self._request_election()
            await self._transfer.wait(timeout_s)
            self._transfer = None

        if keep_running and not self._driver.is_closed:
            self._replica.resign()
            self.is_stopped = False
            self._driver.tick_soon()
        return not self._consensus.is_leader

    def _request_election(self) -> None:
        """During a leadership transfer, once a successor is ready, revoke the lease and ask it to start an election."""
        transfer = self._transfer
        if transfer is None:
            return
        successor = transfer.successor()
        if successor is None:
            return

        # Members vote for the successor even if they have just heard from this leader, so the lease must end first.
        transfer.is_requested = True
        self._lease.revoke()
        self._node.send_now(successor, TimeoutNow(self._consensus.term))
        self._driver.flush_links()


class LeadershipTransfer:
    """One attempt to transfer leadership, during which no proposal is accepted (Raft dissertation, section 3.10)."""

    def __init__(self, replica: Replica, node: LeaderOwner, node_id: str = "") -> None:
        """If `node_id` is given, only that node may take over. A member whose disk is full never may (O609)."""
        self._replica = replica
        self._node_id = node_id
        self._node = node
        self._finished = asyncio.Event()
        self.is_requested = False
        """Whether the successor has been asked to take over. It can then be elected at once, despite the lease."""

    def successor(self) -> Member | None:
        """Return a member that may take over and has the leader's whole log, once that log is committed.

        Returns None if no member is ready yet, or if a member has already been asked to take over.
        """
        sender = self._replica.sender
        configuration = self._replica.configuration
        consensus = self._replica.consensus
        if self.is_requested or sender is None or configuration is None:
            return None
        if consensus.commit_index < consensus.last_index:
            return None

        for progress in sender.progress():
            member = progress.member
            if not self._may_lead(member) or member not in configuration.members:
                continue
            if progress.match_index == consensus.last_index:
                return member
        return None

    def finish(self) -> None:
        """End the wait for the leadership transfer, because this node is no longer the leader."""
        self._finished.set()

    @property
    def has_eligible_member(self) -> bool:
        """Whether any reachable member could take over."""
        configuration = self._replica.configuration
        return configuration is not None and any(map(self._may_lead, configuration.members))

    def _may_lead(self, member: Member) -> bool:
        is_wanted = self._node_id in ("", member.node_id)
        return is_wanted and self._node.is_up(member) and not self._node.is_full(member)

    async def wait(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for this node's leadership to end. Return at once if no member is eligible."""
        if not self.has_eligible_member:
            return
        try:
            async with asyncio.timeout(timeout_s):
                await self._finished.wait()
        except TimeoutError:
            logger.warning("leadership transfer timed out seconds=%.1f", timeout_s)
