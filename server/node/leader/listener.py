"""Subscribes to the client subjects and routes requests to their handlers.

The shell holds requests while the leader's lease has lapsed (B401). A publish or a request about a subscription is
received only if it was sent after this leader subscribed, so no earlier leader can have served it (B457).
"""

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from server.broker.ingest.parser import IngestParser
from server.broker.requests.messages import MessageRequests
from server.errors import SubjectError
from server.nats import reserved
from server.nats.connection import NatsConnection
from server.nats.lobby import Lobby, Request
from server.nats.reader import NO_SID, Message
from server.node.leader.components import Components
from server.node.leader.held_requests import HeldRequests, Subscription
from server.node.leader.queue_group_check import QueueGroupCheck
from server.node.leader.shell import LeaderShell
from server.protocol.message_requests import REQUEST_PREFIX
from server.protocol.stan_pb2 import ConnectRequest

logger = logging.getLogger(__name__)

LOBBY_SID: Final = NO_SID
"""A placeholder NATS subscription ID for the connect requests that were held during startup. Real IDs start at 1."""


@dataclass(slots=True)
class RequestListener:
    """The NATS subscriptions on which this node receives client requests while it is the leader, and their handlers."""

    shell: LeaderShell
    connection: NatsConnection
    queue_group_check: QueueGroupCheck
    parser: IngestParser
    held: HeldRequests | None = None
    """The subscriptions that this node made before it was elected, with their requests."""
    connect_sid: int = 0
    subscriptions: dict[int, Subscription] = field(default_factory=dict)
    _handlers: dict[int, Callable[[Message], None]] = field(default_factory=dict)
    _ping_sids: set[int] = field(default_factory=set)
    _checked: dict[int, bool] = field(default_factory=dict)
    """Maps each NATS subscription ID that the queue group check watches to whether it uses a queue group (O767)."""

    def __post_init__(self) -> None:
        self.shell.at_end(self.stop)

    def listen(self, subject: str, handler: Callable[[Message], None], *, only_new: bool = False) -> int:
        sid = self.subscribe(subject, only_new=only_new)
        self._handlers[sid] = handler
        return sid

    def assign(self, sid: int, handler: Callable[[Message], None]) -> None:
        self._handlers[sid] = handler

    def open_publishes(self, components: Components) -> None:
        """Subscribe to the publishes for all channels or, with partitioning, for those of this server.

        This is a separate step, so that a new leader can accept publishes while it still rebuilds its delivery state.
        """
        parser = components.parser
        subscribe = partial(self.subscribe, only_new=True)
        if components.partition is None:
            publishes = {f"{subjects.publish_prefix}.>" for subjects in components.served}
            parser.add_publish_sids(map(subscribe, publishes))
        else:
            parser.add_publish_sids(components.partition.open(subscribe))

    def open(self, components: Components) -> None:
        """Subscribe to acks first, then to client requests, and to connect requests last (B80, B134)."""
        self._open_acks(components)
        self._open_requests(components)
        _log_subjects(components)

    def _open_acks(self, components: Components) -> None:
        """Subscribe to this server's ack inboxes with one wildcard, and to each inbox with another prefix by name."""
        parser = components.parser
        partition = components.partition
        prefix = f"{components.subscriptions.ack_inbox_prefix}."
        known = (*parser.ack_subjects, *parser.forwarded_acks)
        imported = [inbox.decode() for inbox in known if not inbox.startswith(prefix.encode())]
        ack_sids = [self.subscribe(inbox) for inbox in (f"{prefix}*", *imported)]
        parser.add_ack_sids(ack_sids)
        if partition is not None:
            self._handlers |= dict.fromkeys(ack_sids, partition.acked)

    def _open_requests(self, components: Components) -> None:
        subjects = components.subjects
        subscriptions = components.subscriptions
        clients = components.clients
        partition = components.partition

        # The subjects are subscribed to in the order in which they are added here.
        handlers: dict[str, Callable[[Message], None]] = {}
        for served in components.served:
            handlers |= {
                served.subscribe: subscriptions.subscribe,
                served.unsubscribe: subscriptions.unsubscribe,
                served.close_subscription: subscriptions.close,
            }
        only_new = set(handlers)  # an earlier leader may have served an older request about a subscription (B457)

        # A subscriber's requests about a message, such as a NAK, share the subject of the pings.
        ping = clients.ping if partition is None else partition.registration_check.ping
        messages = MessageRequests(
            components.state,
            components.parser,
            components.delivery_context,
            components.delivery.dispatchers,
            ping,
            is_partitioned=partition is not None,
        )
        for served in components.served:
            handlers |= {served.close: clients.close, f"{served.connect}.pings": messages.handle}
        if partition is not None and partition.registration_check.group:
            registration_check = partition.registration_check
            handlers[f"{registration_check.subject_prefix}>"] = registration_check.answer
        handlers |= dict.fromkeys((served.connect for served in components.served), clients.connect)

        sids = {
            subject: self.listen(subject, handler, only_new=subject in only_new)
            for subject, handler in handlers.items()
        }
        self.connect_sid = sids[subjects.connect]
        self._ping_sids = {sids[f"{served.connect}.pings"] for served in components.served}

        # Receive connects and pings through a NATS queue group too, to detect links that block queue groups (O767).
        if self.connection.uses_queue_groups:
            for subject in (subjects.connect, f"{subjects.connect}.pings"):
                queued_sid = self.subscribe(subject, only_new=True)
                self._checked[sids[subject]] = False
                self._checked[queued_sid] = True

    def subscribe(self, subject: str, *, only_new: bool = False) -> int:
        """Subscribe to `subject` for as long as this node is the leader, and return the NATS subscription ID.

        No handler is registered, which suits publishes and acks: the parser handles those. `only_new` asks NATS to omit
        messages that were sent before the subscription. An invalid subject is logged, and the result is then -1.
        """
        sid = None if self.held is None else self.held.adopt((subject, only_new))
        try:
            sid = sid or self.connection.subscribe(subject, only_new=only_new)
        except SubjectError as error:
            logger.error("Cannot subscribe: %s", error)  # noqa: TRY400  a traceback adds nothing
            return -1
        self.subscriptions[sid] = subject, only_new
        return sid

    def unsubscribe(self, sid: int) -> None:
        self._handlers.pop(sid, None)
        if sid in self.subscriptions:  # otherwise `stop` has already unsubscribed
            del self.subscriptions[sid]
            self.connection.unsubscribe(sid)

    def stop(self) -> None:
        """Cancel all NATS subscriptions. Messages that are already in transit are still handled."""
        for sid in self.subscriptions:
            self.connection.unsubscribe(sid)
        self.subscriptions.clear()
        if self.held is not None:
            self.held.close()

    def handle(self, message: Message) -> None:
        """Pass a client request to its handler, as soon as the lease is valid.

        If the leadership ends first, the request is not answered, because another leader may have received it too.
        """
        if reserved.refuses(message.reply):
            return
        if message.sid in self._checked:
            self.queue_group_check.received(message.reply, is_queued=self._checked[message.sid])

        # After a planned leader change, `is_new` drops the requests that the previous leader has served. Pings
        # are exempt: all those of a client are equal, so a new one would look like a copy. A second reply is harmless.
        is_ping = message.sid in self._ping_sids and not message.payload.startswith(REQUEST_PREFIX)
        if message.sid in self._handlers and (is_ping or self.parser.is_new(message)):
            self.shell.run_or_hold(partial(self._serve, message))

    def _serve(self, message: Message) -> None:
        """Call the request's handler and log any exception, so that a handler bug cannot let a client stop the node."""
        try:
            if (handler := self._handlers.get(message.sid)) is not None:
                handler(message)
        except Exception:
            logger.exception("request failed: subject=%s size=%d", message.subject, len(message.payload))


def _log_subjects(components: Components) -> None:
    subjects = components.subjects
    logger.debug("Discover subject: %s", subjects.connect)
    if components.partition is None:
        logger.debug("Publish subject: %s", subjects.publish)
    else:
        logger.debug("Publish subjects root: %s", subjects.publish_prefix)
    logger.debug("Subscribe subject: %s", subjects.subscribe)
    logger.debug("Subscription Close subject: %s", subjects.close_subscription)
    logger.debug("Unsubscribe subject: %s", subjects.unsubscribe)
    logger.debug("Close subject: %s", subjects.close)


def serve_connects(lobby: Lobby, listener: RequestListener, connect: Callable[[Message], None]) -> None:
    """Pass each client connect request to `connect` exactly once, including those from startup (O611, O613).

    `lobby` is a temporary NATS connection that buffers requests while the server starts, so a request may arrive on
    both it and the main connection. Call this right after the main connection subscribes (`RequestListener.open`).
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
        payload, _ = request
        key: str | Request = request  # a malformed request has no client ID, and is kept under its own key
        with suppress(DecodeError):
            key = ConnectRequest.FromString(payload).clientID
        newest[key] = request
    return list(newest.values())
