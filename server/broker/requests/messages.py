"""Serves a subscriber's in-progress, NAK and terminate requests for the messages that it holds (B460 to B464)."""

from collections.abc import Callable
from dataclasses import dataclass

from server.broker.delivery.clients.subscriber import Subscriber
from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.ingest.parser import IngestParser
from server.config.units import quote
from server.nats.reader import Message
from server.protocol.message_requests import REQUEST_PREFIX, MessageRequest, MessageRequestError, decode, encode_reply
from store.machine.state import State


@dataclass(slots=True)
class MessageRequests:
    """Receives everything on the ping subject, and passes the actual pings on to `ping`."""

    state: State
    parser: IngestParser
    context: DeliveryContext
    dispatchers: dict[int, Dispatcher]
    ping: Callable[[Message], None]
    is_partitioned: bool

    def handle(self, message: Message) -> None:
        if not message.payload.startswith(REQUEST_PREFIX):
            self.ping(message)
            return
        context = self.context

        def reply(error: str) -> None:
            context.output.send(message.reply, encode_reply(error))

        try:
            request = decode(message.payload)
            # With partitioning, only the channel's own server replies to a valid request (B460).
            is_foreign = self.is_partitioned and context.channels.get(request.channel) is None
            if not (is_foreign or context.scheduler.is_stopped):
                self._serve(request, reply)
        except MessageRequestError as error:
            reply(str(error))

    def _serve(self, request: MessageRequest, reply: Callable[[str], None]) -> None:
        """Apply the request to the messages that the client holds. The reply names the first that it does not hold."""
        dispatcher, subscribers = self._find(request)
        held: dict[Subscriber, list[int]] = {}
        missing = ""
        for seq in request.sequences:
            slot = dispatcher.window.holder_of(seq)
            if slot is not None and slot in subscribers:
                held.setdefault(subscribers[slot], []).append(seq)
            elif not missing:
                missing = f"this subscriber does not hold message {seq}: it is acknowledged, unsent, or with another"

        # The held messages are served even if another one makes the reply an error (B461).
        if held:
            dispatcher.serve_request(request, held, lambda error: reply(error or missing))
        else:
            reply(missing)

    def _find(self, request: MessageRequest) -> tuple[Dispatcher, dict[int, Subscriber]]:
        """Return the dispatcher of the subscription or queue group that the request refers to.

        Also return the client's subscribers in it, by slot: a client can have several members in one queue group.
        Raises MessageRequestError unless exactly one dispatcher matches.
        """
        state = self.state
        client = state.clients.get(request.client)
        channel = state.channels.get(request.channel)
        subscription_ids: set[int] = set()
        if client and channel:
            subscription_ids = client.subscription_ids.keys() & channel.subscription_ids.keys()
        self.parser.charge(len(subscription_ids) // 8 + len(request.sequences) // 4)

        matches: dict[Dispatcher, dict[int, Subscriber]] = {}
        for subscription_id in subscription_ids:
            record = state.subscriptions[subscription_id]
            dispatcher = self.dispatchers.get(record.group_id or subscription_id)
            if dispatcher is None:
                continue
            subscriber = dispatcher.subscribers.get(record.slot)
            if subscriber is None or subscriber.record.subscription_id != subscription_id:
                continue

            # A field that the request omits matches every subscription.
            wanted = (request.durable, request.group, request.inbox)
            names = (record.durable_name, record.queue_group, record.inbox)
            if all(given in (None, name) for given, name in zip(wanted, names, strict=True)):
                matches.setdefault(dispatcher, {})[record.slot] = subscriber

        if len(matches) != 1:
            advice = ": select one with durable, group or inbox" if matches else ""
            raise MessageRequestError(
                f"client {quote(request.client)} has {len(matches) or 'no'} matching subscriptions on channel"
                f" {quote(request.channel)}{advice}"
            )
        return matches.popitem()
