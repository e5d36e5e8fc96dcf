"""Serves a subscriber's in-progress, NAK and terminate requests for the messages that it holds (B460 to B464)."""

from collections.abc import Callable
from dataclasses import dataclass

from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.subscriber import Subscriber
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
            is_foreign = self.is_partitioned and context.channels.get(request.channel) is None
            if not (is_foreign or context.scheduler.is_stopped):
                self._serve(request, reply)
        except MessageRequestError as error:
            reply(str(error))

    def _serve(self, request: MessageRequest, reply: Callable[[str], None]) -> None:
        dispatcher, subscribers = self._find(request)
        held: dict[Subscriber, list[int]] = {}
        missing = ""
        for seq in request.sequences:
            if (slot := dispatcher.window.holder_of(seq)) is not None and slot in subscribers:
                held.setdefault(subscribers[slot], []).append(seq)
            elif not missing:
                missing = f"this subscriber does not hold message {seq}: it is acknowledged, unsent, or with another"
        if held:
            dispatcher.serve_request(request, held, lambda error: reply(error or missing))
        else:
            reply(missing)

    def _find(self, request: MessageRequest) -> tuple[Dispatcher, dict[int, Subscriber]]:
        """Return the one dispatcher that the request can mean, and the client's subscribers in it by slot."""
        state = self.state
        client, channel = state.clients.get(request.client), state.channels.get(request.channel)
        numbers = client.subscription_ids.keys() & channel.subscription_ids.keys() if client and channel else set()
        self.parser.charge(len(numbers) // 8 + len(request.sequences) // 4)
        matches: dict[Dispatcher, dict[int, Subscriber]] = {}
        for number in numbers:
            record = state.subscriptions[number]
            dispatcher = self.dispatchers.get(record.group_id or number)
            subscriber = None if dispatcher is None else dispatcher.subscribers.get(record.slot)
            if dispatcher is None or subscriber is None or subscriber.record.subscription_id != number:
                continue
            wanted = (request.durable, request.group, request.inbox)
            names = (record.durable_name, record.queue_group, record.inbox)
            if all(given in (None, name) for given, name in zip(wanted, names, strict=True)):
                matches.setdefault(dispatcher, {})[record.slot] = subscriber
        if len(matches) != 1:
            raise MessageRequestError(
                f"client {quote(request.client)} has {len(matches) or 'no'} matching subscriptions on channel"
                f" {quote(request.channel)}{': select one with durable, group or inbox' if matches else ''}"
            )
        return matches.popitem()
