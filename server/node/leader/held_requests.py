"""Serves the client requests that a temporary NATS connection (the lobby) held during startup (O611, O613)."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from server.nats.lobby import Lobby, Request
from server.nats.message import Message
from server.node.leader.listener import Listener
from server.protocol.stan_pb2 import ConnectRequest

LOBBY_SID: Final = 0
"""A placeholder NATS subscription ID for the connect requests that were held during startup. Real IDs start at 1."""


def serve_connects(lobby: Lobby, listener: Listener, connect: Callable[[Message], None]) -> None:
    """Pass each client connect request to `connect` exactly once, including those received during startup.

    `lobby` is a temporary NATS connection that buffers requests while the server starts, so a request may arrive on
    both it and the main connection. Call this right after the main connection subscribes (`Listener.open`).
    """

    def from_lobby(request: Request) -> None:
        payload, reply = request
        listener.handle(Message(LOBBY_SID, b"", reply, b"", payload))
        listener.shell.finish_iteration()

    def from_main_connection(message: Message) -> None:
        if lobby.is_first_copy((message.payload, message.reply)):
            connect(message)

    listener.assign(listener.connect_sid, from_main_connection)
    listener.assign(LOBBY_SID, connect)
    for request in newest_of_each_client(lobby.hand_over(from_lobby)):
        from_lobby(request)


def newest_of_each_client(requests: Iterable[Request]) -> list[Request]:
    """Return only the latest connect request of each client.

    The client has abandoned its earlier attempts, and serving one would get the latest refused as a duplicate.
    """
    newest: dict[str | Request, Request] = {}
    for request in requests:
        key: str | Request = request
        with suppress(DecodeError):
            key = ConnectRequest.FromString(request[0]).clientID
        newest[key] = request
    return list(newest.values())
