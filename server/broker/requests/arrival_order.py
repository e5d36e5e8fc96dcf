"""With partitioning, keeps a client's new connection from inheriting the requests of an earlier one (O1095). Pure.

Subscribe and close requests name only a client ID. While one waits, for a registration, a heartbeat or a channel move,
its client can restart and connect through another server. A subscription that the new connection inherited would
receive messages that nobody acknowledges, for as long as that connection answers heartbeats.

NATS delivers a connection's requests in order, so a request that arrived before a connect request is not from the
connection that this opens. Only the leader's connection for clients has that order. Replayed and forwarded copies of
requests must not be noted.
"""

from collections import OrderedDict
from typing import Final

from stan_common.memory_budget import scaled
from store.machine.closed_connections import digest

KEPT_MAX: Final = scaled(16_384, at_least=4096)
"""The number of requests that are remembered. A request waits for seconds at most, so the oldest are forgotten."""


class ArrivalOrder:
    """Numbers the requests of clients as they arrive. A connection is identified by its digest."""

    def __init__(self) -> None:
        self.latest = 0
        """The number of the last request that was noted."""
        self._numbers: OrderedDict[bytes, int] = OrderedDict()
        """The numbers of connect and subscribe requests, in ascending order."""

    def note_connect(self, connection: bytes) -> None:
        """Number a connect request. It keeps its first number if it is retried or sent again."""
        if connection not in self._numbers:
            self._append(connection)

    def note_subscribe(self, client_id: str, inbox: str) -> None:
        """Number a subscribe request, in place of any earlier one with the same inbox."""
        self.forget_subscribe(client_id, inbox)
        self._append(_subscribe_key(client_id, inbox))

    def forget_subscribe(self, client_id: str, inbox: str) -> None:
        self._numbers.pop(_subscribe_key(client_id, inbox), None)

    def connected_after(self, number: int, connection: bytes) -> bool:
        """Return whether the connection's connect request is known to have arrived after request `number`."""
        return self._numbers.get(connection, 0) > number

    def subscribe_precedes(self, client_id: str, inbox: str, connection: bytes) -> bool:
        """Return whether a subscribe request is known to have arrived before the connection's connect request."""
        number = self._numbers.get(_subscribe_key(client_id, inbox))
        return number is not None and self.connected_after(number, connection)

    def _append(self, key: bytes) -> None:
        self.latest += 1
        self._numbers[key] = self.latest
        if len(self._numbers) > KEPT_MAX:
            self._numbers.popitem(last=False)


def _subscribe_key(client_id: str, inbox: str) -> bytes:
    """Return a key of a fixed size, whose prefix distinguishes it from a connection's digest."""
    return b"s" + digest(inbox, client_id.encode())
