"""Serializes what a cluster group knows of client connections, for another cluster group to merge (O791). Pure."""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from store.machine import subscribers
from store.machine.state import Client, State
from store.machine.subscribers_pb2 import ClientView

CLIENTS_PER_PIECE: Final = 250


def encode(state: State) -> Iterator[bytes]:
    """Return the registered and the recently closed connections as of this call, in pieces that are quick to encode.

    The concatenation of the pieces is a serialized ClientView.
    """
    clients = list(state.clients.values())
    starts = range(0, len(clients), CLIENTS_PER_PIECE)
    closed = ClientView(closed=state.closed.recent()).SerializeToString()
    return chain([closed], (encode_clients(clients[start : start + CLIENTS_PER_PIECE]) for start in starts))


def encode_clients(clients: Iterable[Client]) -> bytes:
    """Return a serialized ClientView with only these registered connections."""
    return ClientView(clients=map(subscribers.encode_client, clients)).SerializeToString()


def decode(view: bytes) -> tuple[bytes, Iterator[Client]]:
    """Return the concatenated digests of the closed connections, and the registered ones. Raises DecodeError."""
    content = ClientView.FromString(view)
    return content.closed, (subscribers.decode_client(0, one) for one in content.clients)
