"""A STAN client that can send any field and any payload in any order, including requests that no library sends.

Requests return the decoded response. An `error` in the response raises no exception; the test must check it.
"""

import asyncio
import itertools
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from types import TracebackType
from typing import Self

from server.protocol import stan_pb2 as pb
from tests.support.network.raw_nats import (
    DEFAULT_TIMEOUT_S,
    ConnectionLostError,
    NatsMessage,
    NoRespondersError,
    RawNats,
)

DEFAULT_CLUSTER_ID = "test-cluster"


class RawSubscription:
    """A STAN subscription that keeps the received messages in arrival order, until `next` takes them."""

    def __init__(self, nats: RawNats, channel: str, inbox: str, *, auto_ack: bool) -> None:
        self._nats = nats
        self.channel = channel
        self.inbox = inbox
        self.ack_inbox = ""
        self.error = ""
        self.auto_ack = auto_ack
        self.received: list[pb.MsgProto] = []
        self._taken = 0
        self._changed = asyncio.Event()
        self._early: list[pb.MsgProto] = []
        self.nats_sid = nats.subscribe(inbox, self._on_message)

    @property
    def sequences(self) -> list[int]:
        """The sequences of all messages received so far, including redeliveries."""
        return [message.sequence for message in self.received]

    async def next(self, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> pb.MsgProto:
        """Wait for the next message that has not been taken, and return it. Raises TimeoutError."""
        await self.wait_count(self._taken + 1, timeout_s=timeout_s)
        self._taken += 1
        return self.received[self._taken - 1]

    async def take(self, count: int, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> list[pb.MsgProto]:
        """Wait for the next `count` messages, and return them."""
        return [await self.next(timeout_s=timeout_s) for _ in range(count)]

    async def wait_count(self, count: int, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> None:
        """Wait until `count` messages have been received in total. Raises TimeoutError if none arrives in time."""
        while (before := len(self.received)) < count:
            await self.wait_until(lambda: len(self.received) > before, timeout_s=timeout_s)

    async def wait_until(self, condition: Callable[[], bool], *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
        """Wait until `condition` holds. It is evaluated after each received message.

        Each new message restarts the timeout. A redelivery does not, because it can repeat forever.
        """
        try:
            async with asyncio.timeout(timeout_s) as deadline:
                while not condition():
                    before = len(self.received)
                    self._changed.clear()
                    await self._changed.wait()
                    if timeout_s is not None and not all(message.redelivered for message in self.received[before:]):
                        deadline.reschedule(asyncio.get_running_loop().time() + timeout_s)
        except TimeoutError:
            raise TimeoutError(
                f"{self.channel}: {len(self.received)} messages, last {self.sequences[-3:]}, after {timeout_s} s"
            ) from None

    def ack(self, sequence: int, *, channel: str | None = None) -> None:
        """Send the ack of one sequence. Flush the connection to be sure that NATS has received it."""
        payload = pb.Ack(subject=channel if channel is not None else self.channel, sequence=sequence)
        self._nats.publish(self.ack_inbox, payload.SerializeToString())

    def accepted(self, ack_inbox: str) -> None:
        """Record the response's ack inbox, and ack the messages that arrived before the response was read."""
        self.ack_inbox = ack_inbox
        if self.auto_ack:
            for message in self._early:
                self.ack(message.sequence)
        self._early.clear()

    def _on_message(self, message: NatsMessage) -> None:
        decoded = pb.MsgProto.FromString(message.data)
        self.received.append(decoded)
        if not self.ack_inbox:
            self._early.append(decoded)
        elif self.auto_ack:
            self.ack(decoded.sequence)
        self._changed.set()


@dataclass(slots=True)
class ClientIdentity:
    """The identity that a client sends to the server."""

    client_id: str
    conn_id: bytes = field(default_factory=lambda: secrets.token_hex(11).encode())
    heartbeat_inbox: str = field(default_factory=lambda: f"_INBOX.{secrets.token_hex(11)}")
    protocol: int = 1
    ping_interval_s: int = 5
    ping_max_out: int = 3


class RawClient:
    """A STAN client with its own NATS connection. It answers heartbeats while `answers_heartbeats` is true."""

    def __init__(self, nats: RawNats, identity: ClientIdentity, cluster_id: str) -> None:
        self.nats = nats
        self.identity = identity
        self.cluster_id = cluster_id
        self.answers_heartbeats = True
        self.heartbeats = 0
        self.publish_answers = 0
        self.subjects = pb.ConnectResponse()
        self._guids = itertools.count(1)
        self._guid_prefix = secrets.token_hex(8)
        self._ack_subject = f"_STAN.acks.{secrets.token_hex(11)}"
        self._waiting: dict[str, asyncio.Future[pb.PubAck]] = {}
        nats.subscribe(identity.heartbeat_inbox, self._on_heartbeat)
        nats.subscribe(self._ack_subject, self._on_publish_ack)

    @classmethod
    async def connect(
        cls,
        url_or_port: str | int,
        client_id: str,
        *,
        cluster_id: str = DEFAULT_CLUSTER_ID,
        identity: ClientIdentity | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> Self:
        """Connect and register a client. Raises ConnectionRefusedError with the server's error if it is refused."""
        nats = await RawNats.connect(url_or_port, timeout_s=timeout_s, name=client_id)
        client = cls(nats, identity if identity is not None else ClientIdentity(client_id), cluster_id)
        try:
            answer = await client.register(timeout_s=timeout_s)
        except BaseException:
            await nats.close()
            raise
        if answer.error:
            await nats.close()
            raise ConnectionRefusedError(answer.error)
        return client

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self.nats.is_lost and kind is None:
            with suppress(TimeoutError, NoRespondersError, ConnectionLostError):
                await self.close()
        await self.nats.close()

    @property
    def connect_subject(self) -> str:
        """The subject of connect requests, with the default discover prefix (B1)."""
        return f"_STAN.discover.{self.cluster_id}"

    async def register(self, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> pb.ConnectResponse:
        """Send the ConnectRequest, and remember the subjects in the response."""
        request = pb.ConnectRequest(
            clientID=self.identity.client_id,
            heartbeatInbox=self.identity.heartbeat_inbox,
            protocol=self.identity.protocol,
            connID=self.identity.conn_id,
            pingInterval=self.identity.ping_interval_s,
            pingMaxOut=self.identity.ping_max_out,
        )
        message = await self.nats.request(self.connect_subject, request.SerializeToString(), timeout_s=timeout_s)
        answer = pb.ConnectResponse.FromString(message.data)
        if not answer.error:
            self.subjects = answer
        return answer

    async def close(self, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> pb.CloseResponse:
        """Close the STAN connection (B105). The NATS connection stays open until the context manager exits."""
        request = pb.CloseRequest(clientID=self.identity.client_id)
        message = await self.nats.request(self.subjects.closeRequests, request.SerializeToString(), timeout_s=timeout_s)
        return pb.CloseResponse.FromString(message.data)

    async def ping(self, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> pb.PingResponse:
        """Send a ping with this client's connection ID (B70)."""
        request = pb.Ping(connID=self.identity.conn_id)
        message = await self.nats.request(self.subjects.pingRequests, request.SerializeToString(), timeout_s=timeout_s)
        return pb.PingResponse.FromString(message.data)

    def publish_message(self, channel: str, data: bytes, *, reply: str = "", guid: str | None = None) -> pb.PubMsg:
        """Return a valid PubMsg, for tests that corrupt a field before sending it with `publish_raw`."""
        return pb.PubMsg(
            clientID=self.identity.client_id,
            guid=guid if guid is not None else f"{self._guid_prefix}{next(self._guids)}",
            subject=channel,
            reply=reply,
            data=data,
            connID=self.identity.conn_id,
        )

    def publish_nowait(self, channel: str, data: bytes, *, reply: str = "") -> asyncio.Future[pb.PubAck]:
        """Send a publish. The future resolves only with its PubAck, whenever that arrives."""
        message = self.publish_message(channel, data, reply=reply)
        waiter: asyncio.Future[pb.PubAck] = asyncio.get_running_loop().create_future()
        self._waiting[message.guid] = waiter
        self.nats.publish(f"{self.subjects.pubPrefix}.{channel}", message.SerializeToString(), reply=self._ack_subject)
        return waiter

    async def publish(
        self, channel: str, data: bytes, *, reply: str = "", timeout_s: float = DEFAULT_TIMEOUT_S
    ) -> pb.PubAck:
        """Publish and wait for the PubAck. Raises TimeoutError, after which the outcome is unknown (B214)."""
        async with asyncio.timeout(timeout_s):
            return await self.publish_nowait(channel, data, reply=reply)

    async def publish_raw(self, channel: str, payload: bytes, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> pb.PubAck:
        """Send an arbitrary payload to the publish subject of `channel`, and return the PubAck."""
        message = await self.nats.request(f"{self.subjects.pubPrefix}.{channel}", payload, timeout_s=timeout_s)
        return pb.PubAck.FromString(message.data)

    async def subscribe(
        self,
        channel: str,
        *,
        start: pb.StartPosition = pb.NewOnly,
        start_sequence: int = 0,
        start_time_delta_ns: int = 0,
        max_in_flight: int = 1024,
        ack_wait_s: int = 30,
        durable_name: str = "",
        queue_group: str = "",
        auto_ack: bool = True,
        inbox: str | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> RawSubscription:
        """Subscribe to a channel. If the server refuses, the returned subscription's `error` has the reason."""
        subscription = RawSubscription(
            self.nats, channel, inbox if inbox is not None else self.nats.new_inbox(), auto_ack=auto_ack
        )
        request = pb.SubscriptionRequest(
            clientID=self.identity.client_id,
            subject=channel,
            qGroup=queue_group,
            inbox=subscription.inbox,
            maxInFlight=max_in_flight,
            ackWaitInSecs=ack_wait_s,
            durableName=durable_name,
            startPosition=start,
            startSequence=start_sequence,
            startTimeDelta=start_time_delta_ns,
        )
        message = await self.nats.request(self.subjects.subRequests, request.SerializeToString(), timeout_s=timeout_s)
        answer = pb.SubscriptionResponse.FromString(message.data)
        subscription.error = answer.error
        if answer.error:
            self.nats.unsubscribe(subscription.nats_sid)
        else:
            subscription.accepted(answer.ackInbox)
        return subscription

    async def unsubscribe(
        self, subscription: RawSubscription, *, timeout_s: float = DEFAULT_TIMEOUT_S
    ) -> pb.SubscriptionResponse:
        """Unsubscribe, which also deletes a durable (B5)."""
        return await self._end(self.subjects.unsubRequests, subscription, timeout_s)

    async def close_subscription(
        self, subscription: RawSubscription, *, timeout_s: float = DEFAULT_TIMEOUT_S
    ) -> pb.SubscriptionResponse:
        """Close a subscription. A durable goes offline (B6)."""
        return await self._end(self.subjects.subCloseRequests, subscription, timeout_s)

    async def _end(self, subject: str, subscription: RawSubscription, timeout_s: float) -> pb.SubscriptionResponse:
        request = pb.UnsubscribeRequest(
            clientID=self.identity.client_id, subject=subscription.channel, inbox=subscription.ack_inbox
        )
        message = await self.nats.request(subject, request.SerializeToString(), timeout_s=timeout_s)
        return pb.SubscriptionResponse.FromString(message.data)

    def _on_heartbeat(self, message: NatsMessage) -> None:
        self.heartbeats += 1
        if self.answers_heartbeats and message.reply:
            self.nats.publish(message.reply)

    def _on_publish_ack(self, message: NatsMessage) -> None:
        if message.is_no_responders:
            return  # no server received the publish, so its waiter times out
        self.publish_answers += 1
        answer = pb.PubAck.FromString(message.data)
        waiter = self._waiting.pop(answer.guid, None)
        if waiter is not None and not waiter.done():
            waiter.set_result(answer)
