"""Forwards an operator's request from a follower's local socket to the leader (O871).

The follower fetches a ticket, which the leader accepts once, so a request cannot be replayed. Requests and replies are
signed with the cluster's secret and genesis. Forging one therefore takes what it takes to forge a log entry.
"""

import json
import secrets
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from raft.node import RaftNode
from server.cluster.connection import RaftConnection
from server.cluster.subjects import signed, verified
from server.protocol.local_socket import NO_LEADER, REPLY_TIMEOUT_S

TICKET_TIMEOUT_S: Final = 3.0
TICKETS_MAX: Final = 256
NONCE_BYTES: Final = 16

_TOO_LARGE: Final = json.dumps({"error": "too large for NATS max_payload: run the command on the leader"}).encode()


class RequestExecutor(Protocol):
    """Carries out requests while this node is the leader."""

    @property
    def is_leader(self) -> bool: ...

    def submit(self, request: bytes, respond: Callable[[bytes], object]) -> None: ...


class Forwarding:
    """Sends this node's requests to the leader, and passes those of other nodes to `receiver`."""

    def __init__(self, link: RaftConnection, raft: RaftNode, secret: bytes, receiver: RequestExecutor) -> None:
        self._link = link
        self._raft = raft
        self._secret = secret
        self._receiver = receiver
        self._tickets: deque[bytes] = deque(maxlen=TICKETS_MAX)
        """The tickets that this node has issued and that no correctly signed request has used yet."""
        link.listen(link.subjects.forwarded, self._received)

    async def request(self, request: bytes) -> bytes:
        """Return the leader's reply, `NO_LEADER` if the request was not sent, or nothing if its outcome is unknown."""
        key, subject, nonce = self._key(), self._link.subjects.forwarded, secrets.token_bytes(NONCE_BYTES)
        ticket = await self._link.request(subject, b"ticket", TICKET_TIMEOUT_S)
        if not key or ticket is None or len(ticket) != NONCE_BYTES:
            return NO_LEADER
        payload = ticket + signed(key, b"request" + ticket, nonce + request)
        if len(payload) > self._link.connection.max_payload:
            return _TOO_LARGE
        return verified(key, b"reply" + nonce, await self._link.request(subject, payload, REPLY_TIMEOUT_S) or b"")

    def _key(self) -> bytes:
        """Return the signing key, or nothing while this node belongs to no cluster."""
        configuration = self._raft.configuration
        return b"" if configuration is None else configuration.genesis + self._secret

    def _received(self, payload: bytes, inbox: bytes) -> None:
        key, ticket = self._key(), payload[:NONCE_BYTES]
        if not key or not inbox:
            return
        if payload == b"ticket" and self._receiver.is_leader:
            self._tickets.append(secrets.token_bytes(NONCE_BYTES))
            self._link.publish(inbox, self._tickets[-1])
        elif ticket in self._tickets and (body := verified(key, b"request" + ticket, payload[NONCE_BYTES:])):
            self._tickets.remove(ticket)
            context = b"reply" + body[:NONCE_BYTES]

            def respond(reply: bytes) -> None:
                sealed = signed(key, context, reply)
                fits = len(sealed) <= self._link.connection.max_payload
                self._link.publish(inbox, sealed if fits else signed(key, context, _TOO_LARGE))

            self._receiver.submit(body[NONCE_BYTES:], respond)
