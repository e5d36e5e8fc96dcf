"""Serves a subscriber's in-progress, NAK and terminate requests for the messages that it holds (B460 to B464).

Each request replaces the message's redelivery deadline, which only the leader knows. Attempts and dead letters are
replicated in the same way as after an expired ack wait.
"""

from collections.abc import Callable
from dataclasses import dataclass

from server.broker.deadlines import PrunedHeap
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.router import DeliveryRouter
from server.broker.delivery.subscriber import Subscriber
from server.config.units import quote
from server.nats.reader import Message
from server.protocol.message_requests import MARK, MessageRequest, MessageRequestError, decode, encode_reply


@dataclass(slots=True)
class MessageRequests:
    """Receives everything on the ping subject, and passes the actual pings on to `ping`."""

    delivery: DeliveryRouter
    ping: Callable[[Message], None]
    is_partitioned: bool

    def handle(self, message: Message) -> None:
        if not message.payload.startswith(MARK):
            self.ping(message)
            return
        context = self.delivery.context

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
        held: dict[int, list[int]] = {}
        for seq in request.sequences:
            slot = dispatcher.holder_of(seq)
            held.setdefault(slot if slot in subscribers else -1, []).append(seq)
        missing = held.pop(-1, None)
        for slot, seqs in held.items():
            _apply(request, dispatcher, subscribers[slot], seqs, reply)
        if missing:
            reply(f"this subscriber does not hold message {missing[0]}: it is acknowledged, unsent, or with another")
        elif request.action != "term":
            reply("")

    def _find(self, request: MessageRequest) -> tuple[Dispatcher, dict[int, Subscriber]]:
        """Return the one dispatcher that the request can mean, and the client's subscribers in it by slot."""
        state = self.delivery.context.store.state
        client, channel = state.clients.get(request.client), state.channels.get(request.channel)
        numbers = client.subscription_ids.keys() & channel.subscription_ids.keys() if client and channel else set()
        self.delivery.parser.charge(len(numbers) // 8 + len(request.sequences) // 4)
        found: dict[Dispatcher, dict[int, Subscriber]] = {}
        for number in numbers:
            record = state.subscriptions[number]
            dispatcher = self.delivery.dispatchers.get(record.group_id or number)
            subscriber = None if dispatcher is None else dispatcher.subscribers.get(record.slot)
            if dispatcher is None or subscriber is None or subscriber.record.subscription_id != number:
                continue
            wanted, names = (request.durable, request.group, request.inbox), (*dispatcher.names, record.inbox)
            if all(given in (None, name) for given, name in zip(wanted, names, strict=True)):
                found.setdefault(dispatcher, {})[record.slot] = subscriber
        if len(found) != 1:
            raise MessageRequestError(
                f"client {quote(request.client)} has {len(found) or 'no'} matching subscriptions on channel"
                f" {quote(request.channel)}{': select one with durable, group or inbox' if found else ''}"
            )
        return found.popitem()


def _apply(
    request: MessageRequest, dispatcher: Dispatcher, holder: Subscriber, seqs: list[int], reply: Callable[[str], None]
) -> None:
    due_ns = now_ns = dispatcher.context.monotonic_ns()
    is_counted = dispatcher.limits.max_deliveries or request.action == "term"
    triage = dispatcher.ensure_triage() if is_counted else dispatcher.triage
    if triage is not None and request.action != "term":
        seqs = [seq for seq in seqs if seq not in triage.dead_lettering.terminated]
    if not seqs:
        return
    if request.action == "in_progress":
        due_ns += holder.ack_wait_ns
        if dispatcher.counts.get(seqs[0], 0) < 2:  # work on a message that keeps failing is not progress
            dispatcher.extensions += 1
        holder.note_working(seqs[0], now_ns)
        dispatcher.acked(holder, [], now_ns)  # a sign of life
        if triage is not None:
            triage.extended(seqs)
    else:
        dispatcher.acked(holder, seqs, now_ns)  # like an ack, this shows how far the subscriber is in its buffer
        if triage is None or not triage.rejected(holder, seqs[0], now_ns):
            due_ns += request.delay_ns
            if request.delay_ns > holder.ack_wait_ns:
                _note_delayed(dispatcher, seqs[0], due_ns)
        if triage is not None and request.action == "term":
            triage.dead_lettering.terminated[seqs[0]] = reply
        dispatcher.context.scheduler.wake(dispatcher)
    dispatcher.reschedule(seqs, due_ns)
    dispatcher.alarm.set(due_ns)


def _note_delayed(dispatcher: Dispatcher, seq: int, due_ns: int) -> None:
    """Let the watchdog end the delay if the message is removed from its channel."""
    if dispatcher.delayed is None:
        clock = dispatcher.context.monotonic_ns
        dispatcher.delayed = PrunedHeap(lambda entry: entry[1] > clock() and dispatcher.holder_of(entry[0]) is not None)
    dispatcher.delayed.push((seq, due_ns))
