"""Connects to a streaming server as the client libraries do, and keeps the session alive.

The client answers heartbeats and sends pings. `StanClient.lost` completes when the server has dropped the client or
stopped responding. The session survives a reconnection to NATS.
"""

import asyncio
import secrets
import unicodedata
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Self

from google.protobuf.message import DecodeError, Message

from server.config.units import quote
from server.nats.dial import Security
from server.nats.link import Link, new_inbox
from server.nats.reader import Received
from server.protocol.names import NAME_MAX_BYTES, SUBJECT_MAX_BYTES, is_channel, is_inbox, length_note
from server.protocol.responses import INVALID_SUBSCRIPTION_REQUEST
from server.protocol.stan_pb2 import (
    CloseRequest,
    CloseResponse,
    ConnectRequest,
    ConnectResponse,
    Ping,
    PingResponse,
    SubscriptionRequest,
    SubscriptionResponse,
    UnsubscribeRequest,
)
from server.protocol.subjects import Subjects

from . import errors
from .errors import ClientError
from .publisher import ACK_TIMEOUT_NS, Acked, Answered, Publisher
from .subscription import ClientSubscription, OnMessages, SubscriptionOptions

REQUEST_TIMEOUT_S: Final = 2.0
"""Timeout in seconds of connect, subscribe, unsubscribe and close requests (B148)."""

PING_INTERVAL_S: Final = 5
"""Seconds between pings, as in the Go client (B148)."""
PING_MAX_OUT: Final = 88
"""Maximum number of consecutive unanswered pings, as in the Go client (B148)."""

PROTOCOL: Final = 1
"""The protocol version of clients that send pings (B20)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOptions:
    """The connection settings and identity of a client."""

    servers: Sequence[str]
    cluster_id: str
    client_id: str
    name: str
    """The connection name that the NATS server's monitoring shows."""
    security: Security = field(default_factory=Security)
    ping_interval_s: int = PING_INTERVAL_S
    ping_max_out: int = PING_MAX_OUT


class StanClient:
    """A client session with a streaming server. Create one with `connect`."""

    def __init__(self, options: ClientOptions) -> None:
        self.lost: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """A future that completes with the reason when the session is lost or closed."""
        self.link = Link(
            name=options.name,
            servers=options.servers,
            security=options.security,
            on_connected=self._reconnected,
            on_closed=None,
        )
        self._options = options
        self._connection_id = secrets.token_hex(11).encode()
        self._subjects = ConnectResponse()
        self._publishers: list[Publisher] = []
        self._pinging: asyncio.Task[None] | None = None

    @classmethod
    async def connect(cls, options: ClientOptions) -> Self:
        """Return a client that is connected to NATS and registered with the streaming server.

        Raises ClientError with the server's message, NatsUnavailableError, or ConfigError for an invalid URL.
        """
        subject = Subjects(options.cluster_id).connect
        if not is_inbox(subject):
            max_bytes = SUBJECT_MAX_BYTES - len(subject.removesuffix(options.cluster_id))
            reason = _name_error(options.cluster_id, max_bytes, "spaces, wildcards or empty tokens")
            raise ClientError(f'invalid cluster ID "{options.cluster_id}": {reason}')
        client = cls(options)
        await client.link.connect()
        try:
            await client._register(subject)
        except BaseException:
            await client.link.close()
            raise
        return client

    async def close(self) -> None:
        """Send a close request and disconnect. Raises ClientError if the request fails, but still disconnects."""
        if self._pinging is not None:
            self._pinging.cancel()
            await asyncio.wait((self._pinging,))
        try:
            # A replaced client would close its successor, because a close request has only the client ID (B55).
            if not self.lost.done():
                self._mark_lost(errors.CONNECTION_CLOSED)
                request = CloseRequest(clientID=self._options.client_id)
                reply = await self._request(self._subjects.closeRequests, request, CloseResponse, errors.CLOSE_TIMEOUT)
                _check(reply.error)
        finally:
            for publisher in self._publishers:
                publisher.close()
            await self.link.close()

    def publisher(
        self,
        channel: str,
        *,
        max_in_flight: int,
        on_acked: Acked | None = None,
        on_answer: Answered | None = None,
        ack_timeout_ns: int = ACK_TIMEOUT_NS,
    ) -> Publisher:
        """Create a publisher for `channel`. Raises ClientError if the name is invalid."""
        check_channel(channel)
        publisher = Publisher(
            self.link,
            client_id=self._options.client_id,
            connection_id=self._connection_id,
            channel=channel,
            publish_prefix=self._subjects.pubPrefix,
            max_in_flight=max_in_flight,
            on_acked=on_acked,
            on_answer=on_answer,
            ack_timeout_ns=ack_timeout_ns,
        )
        self._publishers.append(publisher)
        return publisher

    async def subscribe(
        self, channel: str, options: SubscriptionOptions, on_messages: OnMessages
    ) -> ClientSubscription:
        """Subscribe to `channel`. Raises ClientError."""
        check_channel(channel)
        subscription = ClientSubscription(self.link, channel, options, on_messages)
        request = SubscriptionRequest(
            clientID=self._options.client_id,
            subject=channel,
            qGroup=options.group,
            inbox=subscription.inbox,
            maxInFlight=options.max_in_flight,
            ackWaitInSecs=options.ack_wait_s,
            durableName=options.durable,
            startPosition=options.start,
            startSequence=options.sequence,
            startTimeDelta=options.ago_ns,
        )
        try:
            reply = await self._request(
                self._subjects.subRequests, request, SubscriptionResponse, errors.SUBSCRIBE_TIMEOUT
            )
            _check(_explained(reply.error, options))
        except BaseException:
            subscription.stop_receiving()
            # The server may have created the subscription although no reply arrived. Close it by its inbox (B100).
            self.link.publish(
                self._subjects.subCloseRequests.encode(), self._unsubscribe_payload(subscription, subscription.inbox)
            )
            raise
        subscription.accepted(reply.ackInbox)
        return subscription

    async def unsubscribe(self, subscription: ClientSubscription) -> None:
        """Remove a subscription permanently, even if it is durable. Raises ClientError."""
        await self._end_subscription(subscription, self._subjects.unsubRequests)

    async def close_subscription(self, subscription: ClientSubscription) -> None:
        """Close a subscription. A durable can be resumed later. Raises ClientError."""
        await self._end_subscription(subscription, self._subjects.subCloseRequests)

    async def wait(self, future: asyncio.Future[None]) -> None:
        """Wait until `future` is done. Raises ClientError if the session is lost first."""
        await asyncio.wait((future, self.lost), return_when=asyncio.FIRST_COMPLETED)
        if not future.done():
            raise ClientError(self.lost.result())

    async def _register(self, subject: str) -> None:
        options = self._options
        heartbeats = new_inbox()
        self.link.listen_to_reads(heartbeats, self._heartbeat)
        request = ConnectRequest(
            clientID=options.client_id,
            heartbeatInbox=heartbeats,
            protocol=PROTOCOL,
            connID=self._connection_id,
            pingInterval=options.ping_interval_s,
            pingMaxOut=options.ping_max_out,
        )
        self._subjects = await self._request(subject, request, ConnectResponse, errors.CONNECT_TIMEOUT)
        _check(self._subjects.error)
        if self._subjects.pingRequests:
            self._pinging = asyncio.get_running_loop().create_task(self._ping(), name=f"pings of {options.client_id}")

    async def _end_subscription(self, subscription: ClientSubscription, subject: str) -> None:
        subscription.stop_receiving()
        payload = self._unsubscribe_payload(subscription, subscription.ack_inbox)
        reply = await self.link.request(subject, payload, REQUEST_TIMEOUT_S)
        _check(_decoded(reply, SubscriptionResponse, errors.UNSUBSCRIBE_TIMEOUT).error)

    def _unsubscribe_payload(self, subscription: ClientSubscription, inbox: str) -> bytes:
        request = UnsubscribeRequest(
            clientID=self._options.client_id,
            subject=subscription.channel,
            inbox=inbox,
            durableName=subscription.options.durable,
        )
        return request.SerializeToString()

    async def _request[Reply: Message](
        self, subject: str, request: Message, kind: type[Reply], on_timeout: str
    ) -> Reply:
        return _decoded(
            await self.link.request(subject, request.SerializeToString(), REQUEST_TIMEOUT_S), kind, on_timeout
        )

    async def _ping(self) -> None:
        """Send pings until a server replies with an error or too many go unanswered, then mark the session lost.

        All replies to a ping are checked: with partitioning several servers reply, and any may have dropped the client.
        """
        payload = Ping(connID=self._connection_id).SerializeToString()
        inbox, missed = new_inbox(), 0

        def replied(reply: bytes, _subject: bytes) -> None:
            nonlocal missed
            missed = 0
            with suppress(DecodeError):
                if error := PingResponse.FromString(reply).error:
                    self._mark_lost(error)

        self.link.listen(inbox, replied)
        while missed <= self._options.ping_max_out and not self.lost.done():
            missed += 1
            self.link.publish(self._subjects.pingRequests, payload, inbox)
            await asyncio.sleep(self._options.ping_interval_s)
        self._mark_lost(errors.PING_FAILURE)

    def _mark_lost(self, reason: str) -> None:
        if not self.lost.done():
            self.lost.set_result(reason)
            for publisher in self._publishers:
                publisher.fail(ClientError(reason))

    def _heartbeat(self, received: Received) -> None:
        for reply in received.replies:
            self.link.publish(reply, b"")

    def _reconnected(self) -> None:
        for publisher in self._publishers:
            publisher.send_unsent()


def check_channel(name: str) -> None:
    """Raise ClientError unless `name` is a valid channel name (B61, B62)."""
    if not is_channel(name):
        reason = _name_error(name, NAME_MAX_BYTES, "wildcards, slashes, spaces or empty tokens")
        raise ClientError(f"stan: invalid subject {quote(name)}: {reason}")


def _explained(error: str, options: SubscriptionOptions) -> str:
    """Return the error of a subscribe request, with the limit if a name exceeds it.

    Only the server can refuse such a name, because an imported durable or queue group may have one (B66).
    """
    if error != INVALID_SUBSCRIPTION_REQUEST:
        return error
    note = length_note(options.durable, "the durable name") or length_note(options.group, "the queue name")
    return error + note


def _name_error(name: str, max_bytes: int, forbidden: str) -> str:
    """Return the likely reason why `name` is invalid. `forbidden` lists the printable things that it must not have."""
    size_bytes = len(name.encode(errors="replace"))
    if size_bytes > max_bytes:
        return f"it has {size_bytes} bytes, and the maximum is {max_bytes}"
    if any(unicodedata.category(character) in ("Cc", "Cs") for character in name):
        return "it must be UTF-8 without control characters"
    return f"it must not contain {forbidden}"


def _decoded[Reply: Message](payload: bytes | None, kind: type[Reply], on_timeout: str) -> Reply:
    if payload is None:
        raise ClientError(on_timeout)
    try:
        return kind.FromString(payload)
    except DecodeError as error:
        raise ClientError("stan: cannot decode the server's reply") from error


def _check(error: str) -> None:
    if error:
        raise ClientError(error)
