"""The components and request helpers that both sides use to move a channel from one Raft cluster to another.

Each of these clusters, called a cluster group, serves its own share of the channels.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from server.broker.delivery.engine import Engine
from server.broker.heartbeats.sender import HeartbeatSender
from server.broker.ingest.batches import Batches
from server.broker.ingest.core import Core
from server.broker.outgoing_requests import Requests
from server.broker.requests.channels import Channels
from server.broker.requests.clients import Clients
from server.broker.requests.disconnects import Disconnects
from server.broker.requests.partition import (
    ACK,
    CLOSE,
    PUBLISH,
    SUBSCRIBE,
    UNSUBSCRIBE,
    ChannelRequest,
    Partition,
    Transit,
)
from server.broker.requests.subscriptions import Subscriptions
from server.cluster.subjects import move_subject
from server.errors import RequestError
from server.nats.message import Message
from server.nats.outbox import Outbox
from store.entries.operations import Operation
from store.machine.state import Refusal, Result
from store.store import Store

REQUEST_TIMEOUT_S: Final = 2.0
"""Timeout in seconds for a request to the other cluster's leader in a channel move. It allows for a Raft commit."""

RETRY_S: Final = 0.25
"""Delay in seconds before a request to the other Raft cluster in a channel move is retried."""

PROPAGATION_S: Final = 0.25
"""Seconds allowed for a NATS message or subscription to reach the leaders of both clusters in a channel move."""

FORWARDING_MAX_S: Final = 10.0
"""Maximum extra time in seconds for which a cluster forwards client messages after a channel has moved away from it.

Forwarding is extended while the messages that clients send directly to the channel's new cluster arrive late.
"""

Fields = dict[str, Any]


class NoResponseError(Exception):
    """The other Raft cluster in a channel move did not reply in time, or its leader changed during the transfer."""


class ChannelNotOfferedError(RequestError):
    """The cluster that owns the channel is not moving it here: the move was cancelled or the channel was deleted."""


class SubjectListener(Protocol):
    """Manages the NATS subscriptions that this node holds while it is the leader."""

    def listen(self, subject: str, handler: Callable[[Message], None]) -> int:
        """Subscribe to `subject`, pass its messages to `handler`, and return the NATS subscription ID."""
        ...

    def subscribe(self, subject: str) -> int:
        """Subscribe to `subject` without a handler, and return the NATS subscription ID.

        Use this for publishes and acks, which the NATS protocol parser handles itself for speed.
        """
        ...

    def unsubscribe(self, sid: int) -> None:
        """Cancel the NATS subscription `sid`."""
        ...


@dataclass(frozen=True, slots=True)
class MoveContext:
    """The components that the leader of the Raft cluster `group` uses to move a channel to or from another cluster."""

    cluster_id: str
    group: str
    store: Store
    core: Core
    channels: Channels
    batches: Batches
    engine: Engine
    partition: Partition
    subscriptions: Subscriptions
    clients: Clients
    disconnects: Disconnects
    heartbeat_sender: HeartbeatSender
    requests: Requests
    outbox: Outbox
    loop: asyncio.AbstractEventLoop
    monotonic_ns: Callable[[], int]
    finish_iteration: Callable[[], None]
    """Sends the queued replies and proposes the queued operations to Raft.

    This happens automatically after each read from NATS, so only work that starts elsewhere, such as in a timer, calls
    it.
    """
    listener: SubjectListener
    barrier: Callable[[], Awaitable[None]]
    note_messages: Callable[[int], None]
    """Notifies retention and the copying to JetStream that the channel with the given ID has new messages."""

    def subject(self, group: str, verb: str) -> str:
        """Return the NATS subject on which the Raft cluster `group` receives channel move requests of type `verb`."""
        return move_subject(self.cluster_id, group, verb)

    async def request(self, group: str, verb: str, **fields: object) -> bytes:
        """Send a channel move request to the leader of the Raft cluster named `group`, and return its reply.

        Raises NoResponseError on a timeout, and RequestError if the request is refused.
        """
        answered: asyncio.Future[bytes | None] = self.loop.create_future()

        def on_reply(answer: bytes | None) -> None:
            if not answered.done():
                answered.set_result(answer)

        self.requests.send(self.subject(group, verb), json.dumps(fields).encode(), REQUEST_TIMEOUT_S, on_reply)
        answer = await answered
        if answer is None:
            raise NoResponseError(f'group "{group}" does not answer')
        if answer.startswith(b'{"error"'):
            refusal = json.loads(answer)
            kind = ChannelNotOfferedError if refusal.get("is_gone") else RequestError
            raise kind(refusal["error"], field="channel", value=fields.get("channel"))
        return answer

    def end_transit(self, name: str, transit: Transit) -> None:
        """Stop the buffering or forwarding of client messages that `transit` does while channel `name` moves.

        Does nothing if a newer move of the channel has replaced `transit`.
        """
        if self.partition.transits.get(name) is transit:
            self.partition.end_transit(name)

    async def commit(self, operation: Operation) -> None:
        """Propose `operation` and wait until it and all earlier operations are applied.

        Raises RequestError if the operation is refused.
        """
        applied: asyncio.Future[Result] = self.loop.create_future()
        self.batches.add(operation, lambda result: None if applied.done() else applied.set_result(result))
        raise_if_refused(await applied)

    def serve(self, name: str, client_message: ChannelRequest) -> None:
        """Handle a client's publish, ack or subscription request for a channel that has moved to this Raft cluster."""
        if client_message.kind == PUBLISH:
            self.partition.publish(name, client_message)
            return
        if client_message.kind == ACK:
            window = self.core.ack_subjects.get(client_message.reply)
            if window is not None:
                self.core.general_ack(window, client_message.payload)
            return
        subscriptions = self.subscriptions
        handlers = {
            SUBSCRIBE: subscriptions.subscribe,
            UNSUBSCRIBE: subscriptions.unsubscribe,
            CLOSE: subscriptions.close,
        }
        self.partition.request(handlers[client_message.kind], client_message)


def raise_if_refused(result: Result) -> None:
    """Raise RequestError if `result` is a Refusal."""
    if isinstance(result, Refusal):
        raise RequestError(result.text, field="channel", value="")
