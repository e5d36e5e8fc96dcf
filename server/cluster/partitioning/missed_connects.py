"""Saves client connect requests that arrive while this node is a follower or disconnected, for replay (O475). Pure.

With partitioning, several Raft clusters (cluster groups) serve the same clients. If this one has no leader, another
answers the connect request, so the client does not retry. The next leader of this one must still register that client.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError

from server.protocol.stan_pb2 import CloseRequest, ConnectRequest

KEPT_NS: Final = 60_000_000_000
"""How long a client's connect request is saved for replay in case this node becomes leader, in nanoseconds.

A Raft cluster with a quorum elects a leader well within this time.
"""

KEPT_MAX: Final = 10_000
"""Maximum number of client connect requests saved for replay if this node becomes leader. The oldest are dropped."""


class MissedConnects:
    """Client connect requests that this node saves, so that it can register the clients if it becomes the leader.

    Only the latest unhandled request of each client is saved, until the client closes its connection.
    """

    def __init__(self, monotonic_ns: Callable[[], int]) -> None:
        self._monotonic_ns = monotonic_ns
        self._kept: OrderedDict[str, tuple[int, bytes, bytes]] = OrderedDict()
        """The connect requests saved for replay, by client ID: the arrival time, payload and reply subject of each."""
        self._answered: OrderedDict[bytes, int] = OrderedDict()
        """The reply subjects of connect requests that this node has answered, each with the time of the answer.

        A second copy of each request is still to arrive on the separate NATS connection for partitioning. It must not
        be saved for replay as a missed request.
        """

    def connect(self, payload: bytes, reply: bytes) -> None:
        """Save a client's connect request for replay if this node becomes leader, unless it has already answered it."""
        try:
            client_id = ConnectRequest.FromString(payload).clientID
        except DecodeError:
            return
        self._kept.pop(client_id, None)
        if self._answered.pop(reply, None) is None:
            self._kept[client_id] = (self._monotonic_ns(), payload, reply)
        self._prune()

    def answered(self, client_id: str, reply: bytes) -> None:
        """Record that this node has answered a client's connect request, so that it is not saved for later replay.

        The node receives each request twice: on its main NATS connection and, possibly later, on the one for
        partitioning.
        """
        kept = self._kept.get(client_id)
        if kept is not None and kept[2] == reply:
            del self._kept[client_id]
        else:
            self._answered[reply] = self._monotonic_ns()
            self._prune()

    def close(self, payload: bytes, _reply: bytes) -> None:
        """Handle a client's close request by discarding its saved connect request, so that it is never replayed."""
        try:
            self._kept.pop(CloseRequest.FromString(payload).clientID, None)
        except DecodeError:
            return

    def take_one(self, client_id: str) -> tuple[bytes, bytes] | None:
        """Remove a client's connect request saved for replay, and return its payload and reply subject, or None."""
        self._prune()
        found = self._kept.pop(client_id, None)
        return None if found is None else found[1:]

    def take_first(self) -> tuple[bytes, bytes] | None:
        """Remove the oldest connect request saved for replay, and return its payload and reply subject, or None."""
        self._prune()
        return self.take_one(next(iter(self._kept))) if self._kept else None

    def _prune(self) -> None:
        too_old_ns = self._monotonic_ns() - KEPT_NS
        while self._kept and (len(self._kept) > KEPT_MAX or next(iter(self._kept.values()))[0] < too_old_ns):
            self._kept.popitem(last=False)
        while self._answered and (len(self._answered) > KEPT_MAX or next(iter(self._answered.values())) < too_old_ns):
            self._answered.popitem(last=False)
