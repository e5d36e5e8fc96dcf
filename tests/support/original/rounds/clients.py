"""The applications of a round. Their state is plain data, so that they can continue against a copy of the server."""

import copy
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final, Self

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, ClientIdentity, RawClient, RawSubscription
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.support.original.rounds.checker import label

INBOXES: Final = "_INBOX.subscriber"


@dataclass(slots=True)
class Subscriber:
    client_id: str
    channel: str
    queue_group: str
    ack_inbox: str
    skips: int
    """The subscriber never acknowledges a sequence that is a multiple of this number. With 0 it acknowledges all."""


@dataclass(slots=True)
class Memory:
    """The clients' connections, subscriptions and acknowledged messages, as plain data that can be copied."""

    connections: dict[str, tuple[str, str]] = field(default_factory=dict)
    """The unique token of each connected client, and its ConnectResponse in hexadecimal."""
    subscribers: dict[str, Subscriber] = field(default_factory=dict)
    """The open subscriptions, by inbox."""
    acknowledged: dict[str, list[str]] = field(default_factory=dict)
    """The labels of each channel's acknowledged messages."""
    tokens: int = 0


class Clients:
    """All clients, on one NATS connection. They receive on every inbox, including those of refused subscriptions."""

    def __init__(self, nats: RawNats, memory: Memory) -> None:
        self.nats = nats
        self.memory = memory
        self.received: dict[str, list[pb.MsgProto]] = defaultdict(list)
        self.is_holding = False
        """Whether the subscribers withhold all acks."""
        self.connected: dict[str, RawClient] = {}
        for client_id, (token, response) in memory.connections.items():
            self.connected[client_id] = self._client(client_id, token)
            self.connected[client_id].subjects = pb.ConnectResponse.FromString(bytes.fromhex(response))
        nats.subscribe(f"{INBOXES}.*", self._on_message)

    @classmethod
    async def attach(cls, url: str, memory: Memory) -> Self:
        """Resume the clients from a copy of `memory`, with acks withheld. The server sees the same connections."""
        clients = cls(await RawNats.connect(url), copy.deepcopy(memory))
        clients.is_holding = True
        await clients.nats.flush()
        return clients

    def token(self) -> str:
        self.memory.tokens += 1
        return str(self.memory.tokens)

    def stranger(self, client_id: str) -> RawClient:
        """Return an unregistered client that knows the server's subjects, if any connected client does."""
        client = self._client(client_id, self.token())
        client.subjects = next((one.subjects for one in self.connected.values()), client.subjects)
        return client

    async def connect(self, client_id: str) -> str:
        """Connect, and return the error. A connected client with this ID is replaced if it has stopped responding."""
        client = self.stranger(client_id)
        response = await client.register()
        if not response.error:
            self.forget(client_id)
            self.connected[client_id] = client
            self.memory.connections[client_id] = client.identity.conn_id.decode(), response.SerializeToString().hex()
        return response.error

    async def close(self, client_id: str) -> None:
        await self.connected[client_id].close()
        self.forget(client_id)

    def forget(self, client_id: str) -> None:
        if client := self.connected.pop(client_id, None):
            client.answers_heartbeats = False
            del self.memory.connections[client_id]
        subscribers = self.memory.subscribers
        self.memory.subscribers = {inbox: one for inbox, one in subscribers.items() if one.client_id != client_id}

    async def publish(self, client: RawClient, channel: str, padding: bytes = b"") -> str:
        """Publish a unique message, and return the error."""
        data = f"m{self.token()} ".encode() + padding
        error = (await client.publish_raw(channel, client.publish_message(channel, data).SerializeToString())).error
        if not error:
            self.memory.acknowledged.setdefault(channel, []).append(label(data))
        return error

    async def subscribe(self, client: RawClient, channel: str, *, skips: int = 0, **request: object) -> RawSubscription:
        inbox = f"{INBOXES}.{self.token()}"
        subscription = await client.subscribe(channel, inbox=inbox, auto_ack=False, **request)
        if not subscription.error:
            self.memory.subscribers[inbox] = Subscriber(
                client.identity.client_id, channel, request.get("queue_group", ""), subscription.ack_inbox, skips
            )
            self.acknowledge(inbox)
        return subscription

    async def leave(self, inbox: str, *, is_unsubscribe: bool) -> None:
        subscriber = self.memory.subscribers.pop(inbox)
        subjects = self.connected[subscriber.client_id].subjects
        request = pb.UnsubscribeRequest(
            clientID=subscriber.client_id, subject=subscriber.channel, inbox=subscriber.ack_inbox
        )
        subject = subjects.unsubRequests if is_unsubscribe else subjects.subCloseRequests
        await self.nats.request(subject, request.SerializeToString())

    def acknowledge(self, inbox: str, first: int = 0) -> None:
        """Acknowledge what a subscriber has received from the index `first` on, except for what it skips."""
        if (subscriber := self.memory.subscribers.get(inbox)) and not self.is_holding:
            for message in self.received[inbox][first:]:
                if not subscriber.skips or message.sequence % subscriber.skips:
                    ack = pb.Ack(subject=message.subject, sequence=message.sequence)
                    self.nats.publish(subscriber.ack_inbox, ack.SerializeToString())

    def _client(self, client_id: str, token: str) -> RawClient:
        identity = ClientIdentity(client_id, token.encode(), f"_INBOX.heartbeat.{token}")
        return RawClient(self.nats, identity, DEFAULT_CLUSTER_ID)

    def _on_message(self, message: NatsMessage) -> None:
        self.received[message.subject].append(pb.MsgProto.FromString(message.data))
        self.acknowledge(message.subject, -1)
