"""Holds outgoing Raft messages back until the state that they report has been fsynced. Pure.

Votes, vote requests and append responses are sent only after the journal has fsynced every record produced before them
(Raft paper, section 5.1; R8). Later messages to the same member queue behind them, to preserve the order. Appends and
the other messages promise nothing about this node's disk, so the leader and its followers can write in parallel.
"""

from collections import deque
from collections.abc import Callable

from raft.membership import Member
from raft.messages import AppendResponse, Message, VoteRequest, VoteResponse

GATED = (AppendResponse, VoteRequest, VoteResponse)
"""The message types that must wait for the journal's fsync."""


class SyncedOutbox:
    """A queue for each member of the outgoing messages that are waiting for the journal's fsync."""

    def __init__(self, *, send: Callable[[Member, Message], None], synced: Callable[[], int]) -> None:
        """Create an empty outbox. `synced` returns the log sequence number up to which the journal is durable."""
        self._send = send
        self._synced = synced
        self.waiting: dict[Member, deque[tuple[int, Message]]] = {}
        """The queued messages of each member that has any, with the log sequence number that each waits for."""

    def put(self, member: Member, message: Message, lsn: int) -> bool:
        """Send or queue `message`, and return whether it was sent immediately.

        A message of a `GATED` type waits until the journal is durable up to `lsn`. Any message waits for earlier
        messages to the same member.
        """
        gate = lsn if isinstance(message, GATED) else 0
        waiting = self.waiting.get(member)
        if waiting is None and (not gate or gate <= self._synced()):
            self._send(member, message)
            return True
        if waiting is None:
            waiting = self.waiting[member] = deque()
        waiting.append((gate, message))
        return False

    def flush(self) -> None:
        """Send the queued messages whose records are now durable. Call this after each fsync of the journal."""
        synced = self._synced()
        for member in list(self.waiting):
            waiting = self.waiting[member]
            while waiting and waiting[0][0] <= synced:
                self._send(member, waiting.popleft()[1])
            if not waiting:
                del self.waiting[member]

    def drop(self, member: Member) -> None:
        """Discard the messages queued for a member whose link is down. They would be stale when it reconnects."""
        self.waiting.pop(member, None)
