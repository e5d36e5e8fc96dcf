"""Replacements for PySyncObj's node, transport, poller and snapshot serializer."""

from collections.abc import Callable
from zlib import crc32

from pysyncobj.node import Node
from pysyncobj.transport import Transport

from raft.errors import InvariantError
from raft.membership import Member

from .ports import StockMessage


class PeerNode(Node):  # type: ignore[misc]  # pysyncobj has no types
    """A cluster member as a PySyncObj node. Its hash is deterministic, so sets have the same order in every process."""

    def __init__(self, member: Member) -> None:
        super().__init__(member.key)
        self.member = member
        self._hash = crc32(member.key.encode())

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PeerNode) and bool(self._id == other._id)


class PortTransport(Transport):  # type: ignore[misc]  # pysyncobj has no types
    """A PySyncObj transport that passes outgoing messages to a callback. It manages no connections."""

    ready = True

    def __init__(self, send: Callable[[Member, StockMessage], None]) -> None:
        super().__init__(None, None, None)
        self._send = send

    def send(self, node: PeerNode, message: StockMessage) -> bool:
        """Pass the message to the callback. The result is always True, and does not guarantee delivery."""
        self._send(node.member, message)
        return True

    def destroy(self) -> None:
        """Do nothing, because this transport holds no resources."""


class NullPoller:
    """A PySyncObj poller that does nothing, because the event loop owns all sockets and timers."""

    def poll(self, timeout_s: float) -> None:
        """Return immediately."""


class RefusingSerializer:
    """Replaces PySyncObj's pickle-based snapshot serializer, and raises InvariantError on any use."""

    def __getattr__(self, name: str) -> object:
        raise InvariantError(f"PySyncObj used its own snapshot serializer ({name}), which is disabled")
