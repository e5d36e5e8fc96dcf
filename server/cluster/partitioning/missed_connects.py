"""Saves the connect requests that this node has not answered, to replay them if it becomes the leader (O475). Pure.

All cluster groups serve the same clients. If this one has no leader or is disconnected, another answers the connect
request, so the client does not retry. The next leader of this one must still register that client.

Requests are saved from the NATS connection for partitioning. A leader also receives each on its client connection, and
either copy may arrive first.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError

from server.protocol.stan_pb2 import CloseRequest, ConnectRequest

KEPT_NS: Final = 60_000_000_000
"""The time for which a request is saved. A cluster with a quorum elects a leader well within this time."""

KEPT_MAX: Final = 10_000
"""The maximum number of saved requests. The oldest are dropped."""


class MissedConnects:
    """The latest unanswered connect request of each client that has not closed its connection."""

    def __init__(self, monotonic_ns: Callable[[], int]) -> None:
        self._monotonic_ns = monotonic_ns
        self._kept: OrderedDict[str, tuple[int, bytes, bytes]] = OrderedDict()
        """The arrival time, payload and reply subject of each saved request, by client ID."""
        self._answered: OrderedDict[bytes, int] = OrderedDict()
        """When each request was answered, by reply subject, until its copy on the partitioning connection arrives."""

    def connect(self, payload: bytes, reply: bytes) -> None:
        """Save a connect request, unless this node has already answered it."""
        try:
            client_id = ConnectRequest.FromString(payload).clientID
        except DecodeError:
            return
        self._kept.pop(client_id, None)
        if self._answered.pop(reply, None) is None:
            self._kept[client_id] = (self._monotonic_ns(), payload, reply)
        self._prune()

    def answered(self, client_id: str, reply: bytes) -> None:
        """Record that this node has answered a connect request, so that it is not replayed."""
        kept = self._kept.get(client_id)
        if kept is not None and kept[2] == reply:
            del self._kept[client_id]
        else:
            self._answered[reply] = self._monotonic_ns()
            self._prune()

    def close(self, payload: bytes, _reply: bytes) -> None:
        """Handle a client's close request by discarding its saved connect request."""
        try:
            self._kept.pop(CloseRequest.FromString(payload).clientID, None)
        except DecodeError:
            return

    def has(self, client_id: str) -> bool:
        return client_id in self._kept

    def take_one(self, client_id: str) -> tuple[bytes, bytes] | None:
        """Remove a client's saved request, and return its payload and reply subject, or None."""
        self._prune()
        kept = self._kept.pop(client_id, None)
        return None if kept is None else kept[1:]

    def client_ids(self) -> list[str]:
        """Return the clients that have a saved request, oldest first."""
        self._prune()
        return list(self._kept)

    def _prune(self) -> None:
        too_old_ns = self._monotonic_ns() - KEPT_NS
        while self._kept and (len(self._kept) > KEPT_MAX or next(iter(self._kept.values()))[0] < too_old_ns):
            self._kept.popitem(last=False)
        while self._answered and (len(self._answered) > KEPT_MAX or next(iter(self._answered.values())) < too_old_ns):
            self._answered.popitem(last=False)
