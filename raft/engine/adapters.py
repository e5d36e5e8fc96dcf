"""This project's implementations of PySyncObj's node, transport and poller."""

from collections.abc import Callable
from typing import Final, Self
from zlib import crc32

from pysyncobj.node import Node
from pysyncobj.transport import Transport

from raft.membership import Member

from .ports import StockMessage


class PeerNode(Node, int):  # type: ignore[misc]  # pysyncobj has no types
    """A peer as PySyncObj sees it. Its hash is deterministic, so sets have the same order in every process.

    The class derives from `int` only to store that hash: the library looks peers up many times in each tick, and a
    `__hash__` method written in Python would run for every lookup.
    """

    __hash__ = int.__hash__

    def __new__(cls, key: str, _member: Member | None = None) -> Self:
        return int.__new__(cls, crc32(key.encode()) or 1)  # a peer must not be false

    def __init__(self, key: str, member: Member | None = None) -> None:
        super().__init__(key)
        self.member = member
        """The cluster member, or None for the two local peers below."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PeerNode) and bool(self._id == other._id)

    def __ne__(self, other: object) -> bool:
        return self is not other and not self == other


class PeerNodes(dict[Member, PeerNode]):
    """The `PeerNode` of each member, which is created on first use."""

    def __missing__(self, member: Member) -> PeerNode:
        node = self[member] = PeerNode(member.key, member)
        return node


OWN_JOURNAL: Final = PeerNode("own journal")
"""The peer that represents this node in quorums. It acknowledges only what is fsynced (`raft.engine.kernel`)."""

COUNTERWEIGHT: Final = PeerNode("counterweight")
"""A peer that never responds, which cancels PySyncObj's unconditional count of the local node."""


class PortTransport(Transport):  # type: ignore[misc]  # pysyncobj has no types
    """A PySyncObj transport that passes outgoing messages to a callback. It manages no connections."""

    ready = True
    receive: Callable[[PeerNode, StockMessage], None]
    """PySyncObj's handler for incoming messages."""

    def __init__(self, send: Callable[[Member, StockMessage], None]) -> None:
        super().__init__(None, None, None)
        self._send = send

    def send(self, node: PeerNode, message: StockMessage) -> bool:
        """Pass the message to the callback. The result is always True, and does not guarantee delivery."""
        if node.member is not None:
            self._send(node.member, message)
        return True

    def setOnMessageReceivedCallback(self, callback: Callable[[PeerNode, StockMessage], None]) -> None:  # noqa: N802
        self.receive = callback

    def allow_election(self, *, is_allowed: bool) -> None:
        """Report a connection, or none. PySyncObj starts an election only while it is connected to a peer."""
        (self._onNodeConnected if is_allowed else self._onNodeDisconnected)(OWN_JOURNAL)

    def destroy(self) -> None:
        """Do nothing, because this transport holds no resources."""


class NullPoller:
    """A PySyncObj poller that does nothing, because the event loop owns all sockets and timers."""

    def poll(self, timeout_s: float) -> None:
        """Return immediately."""
