"""Sends a node's Raft messages, and reports which other nodes can be reached."""

from collections.abc import Callable

from raft.engine import Timing
from raft.journal.log import Log
from raft.membership import Member
from raft.messages import AppendResponse, Message
from raft.peers.frame import NodeInfo
from raft.peers.outbox import SyncedOutbox
from raft.peers.peers import Peers
from raft.space import SpaceLevel


class Messenger:
    """Sends one node's Raft messages. Without `peers`, no other node is reachable and all messages are discarded."""

    def __init__(
        self, *, peers: Peers | None, log: Log, clock: Callable[[], float], timing: Timing, queued: Callable[[], None]
    ) -> None:
        """Create a sender of Raft messages.

        `queued` is called whenever a message is buffered for another node, and must schedule a flush of those buffers.
        """
        self._peers = peers
        self._log = log
        self._clock = clock
        self._timing = timing
        self._queued = queued
        self._keepalive_sent_s = float("-inf")
        self.outbox = SyncedOutbox(send=self.send_now, synced=lambda: log.synced)
        """The outgoing Raft messages that must wait until the log entries or vote that they report are fsynced."""

    def is_up(self, member: Member) -> bool:
        """Return whether the link to `member` works in both directions."""
        return self._peers is not None and self._peers.is_up(member)

    def is_alive(self, member: Member) -> bool:
        """Return whether `member` was heard from recently.

        This holds even if the current connection for its node ID is to a different process that uses the same ID.
        """
        return self._peers is not None and self._peers.is_alive(member)

    def up_members(self) -> list[Member]:
        """Return the reachable nodes of this cluster, including nodes that are not in the configuration."""
        return [] if self._peers is None else self._peers.up_members()

    def peer_infos(self) -> dict[Member, NodeInfo]:
        """Return the status, such as free disk space, that each reachable node last announced."""
        return {} if self._peers is None else self._peers.peer_infos()

    def is_full(self, member: Member) -> bool:
        """Return whether another node reports that its disk is full (O603)."""
        info = self.peer_infos().get(member)
        return info is not None and info.space is SpaceLevel.FULL

    def send(self, member: Member, message: Message) -> None:
        """Send `message` as soon as the journal has fsynced the state that the message reports."""
        if self.outbox.put(member, message, self._log.lsn) or not isinstance(message, AppendResponse):
            return
        # The response is waiting for the disk. Without a keepalive, the leader's lease would depend on this disk.
        self.send_keepalive(member, message.term, message.next_index, message.round)

    def send_keepalive(self, leader: Member, term: int, next_index: int, round_number: int) -> None:
        """Show the leader that this follower is alive, with a response that neither accepts nor rejects entries.

        It is sent at most twice per heartbeat interval.
        """
        now = self._clock()
        if now - self._keepalive_sent_s >= self._timing.heartbeat_s / 2:
            self._keepalive_sent_s = now
            self.send_now(leader, AppendResponse(term, next_index, round_number, is_success=False, is_rejection=False))

    def send_now(self, member: Member, message: Message) -> None:
        """Send `message` to `member` at once, without first waiting for the Raft log to be fsynced."""
        if self._peers is not None:
            self._peers.send(member, message)
            self._queued()
