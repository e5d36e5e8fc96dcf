"""The operations with which a channel leaves this broker or joins it, together with its subscriptions.

The broker does not know where the channel goes, or when each operation is safe. It knows only that a channel can be
*frozen*, which means that it is stored here but not served, and that its client requests can be *diverted* to a
handler. In a channel move, the donor *releases* the channel by logging its new owner. The recipient collects the
messages in a frozen channel, and then *adopts* it by logging that it owns the channel and its subscriptions.
"""

from collections.abc import Callable, Container, Iterator, Mapping
from functools import partial
from typing import NamedTuple, Protocol

from google.protobuf.message import DecodeError

from server.broker.delivery.progress import acknowledgement
from server.broker.ingest.batches import Done
from server.broker.removal_notes import Cause
from server.broker.requests.client_merge import ClientMerge
from server.broker.requests.disconnects import SUBSCRIPTIONS_PER_REQUEST
from server.broker.requests.partition import (
    ACK,
    CLOSE,
    PUBLISH,
    SUBSCRIBE,
    UNSUBSCRIBE,
    ChannelRequest,
    Diversion,
    Partition,
)
from server.broker.requests.subscriptions import Subscriptions
from server.errors import RequestError
from server.nats.reader import Message
from server.protocol import responses
from server.protocol.stan_pb2 import PubMsg, SubscriptionRequest, UnsubscribeRequest
from store.entries.operations import AdoptChannel, ReleaseChannel
from store.machine import channel_moves
from store.machine.state import Channel, Client, QueueGroup, Refusal, Result


class RequestSender(NamedTuple):
    """The client that has sent a request."""

    conn_id: bytes = b""
    """The connection ID in the request. Only publishes have one."""
    connection: str = ""
    """A name for the client's connection that is the same in all cluster groups. Empty if it is not registered."""
    number: int = 0
    """The serial number that this cluster group gave the client when it connected, or 0 if it is not registered."""
    heartbeat_inbox: str = ""
    guid: bytes = b""


def _sender(client: Client | None, conn_id: bytes = b"", guid: bytes = b"") -> RequestSender:
    if client is None:
        return RequestSender(conn_id, guid=guid)
    return RequestSender(conn_id, client.digest.hex(), client.number, client.heartbeat_inbox, guid)


class SubjectListener(Protocol):
    """Manages the NATS subscriptions of a leadership. `RequestListener` implements it."""

    def listen(self, subject: str, handler: Callable[[Message], None]) -> int:
        """Subscribe to `subject`, pass its messages to `handler`, and return the NATS subscription ID."""

    def subscribe(self, subject: str, *, only_new: bool = False) -> int:
        """Subscribe to a subject whose messages the parser handles itself, and return the NATS subscription ID."""

    def unsubscribe(self, sid: int) -> None:
        """Cancel the NATS subscription `sid`."""


class ChannelTransfer:
    """Releases and adopts channels on a server with partitioning."""

    def __init__(self, partition: Partition, subscriptions: Subscriptions, listener: SubjectListener) -> None:
        self._partition = partition
        self._subscriptions = subscriptions
        self._listener = listener
        self._clients = partition.clients
        self._state = subscriptions.state
        self._parser = subscriptions.parser
        self._batches = subscriptions.batches
        self._channels = subscriptions.channels
        self._delivery = subscriptions.delivery
        self._unapplied = subscriptions.unapplied
        self._sweeper = subscriptions.sweeper
        self._shell = self._clients.shell
        self._diverted_acks: dict[str, list[bytes]] = {}
        """The ack inboxes of each released channel's subscriptions, whose acks go to the channel's diversion."""
        self._ack_sids: dict[str, dict[str, int]] = {}
        """The IDs of the NATS subscriptions for acks of channels that are moving here, by channel and ack inbox."""

    def is_frozen(self, name: str) -> bool:
        """Return whether clients cannot use the channel, because it is incomplete, released or being deleted."""
        return name in self._channels.frozen

    def exists(self, name: str) -> bool:
        """Return whether the channel exists, even if its creation is not applied yet."""
        return name in self._channels.by_name

    def last_seq(self, name: str) -> int:
        """Return the channel's last sequence, including the messages that are not applied yet."""
        return self._channels.by_name[name].seq

    def note_fetched(self, name: str, sequence: int) -> None:
        """Record that the recipient needs no messages below `sequence`, so that a work queue may remove them (B471)."""
        self._channels.by_name[name].fetched_from = sequence

    @property
    def refusal(self) -> str:
        """The error with which publishes are refused because storage is nearly full, or ""."""
        return self._partition.publish_gate.refusal

    @property
    def message_overhead(self) -> int:
        """The number of bytes that `max_bytes` counts for each message in addition to its encoded size."""
        return self._channels.limits.message_overhead

    # ---- client requests

    @property
    def diversions(self) -> Mapping[str, Diversion]:
        return self._partition.diversions

    def divert(self, name: str, diversion: Diversion | None) -> None:
        """Pass the channel's client requests to `diversion` instead of serving them. None ends the diversion."""
        self._partition.divert(name, diversion)

    def sender_of(self, request: ChannelRequest) -> RequestSender:
        """Identify the client of a request other than an ack. The result is empty if two connections claim its ID."""
        unapplied = self._unapplied
        try:
            if request.kind != PUBLISH:
                kind = SubscriptionRequest if request.kind == SUBSCRIBE else UnsubscribeRequest
                client_id = kind.FromString(request.payload).clientID
                if client_id in unapplied.contested:
                    return RequestSender()
                return _sender(unapplied.client(client_id))
            message = PubMsg.FromString(request.payload)
        except DecodeError:
            return RequestSender()

        conn_id = message.connID
        client = unapplied.client_of_connection(conn_id) if conn_id else unapplied.client(message.clientID)
        return _sender(client, conn_id, message.guid.encode())

    def is_closed(self, connection: str, publish: ChannelRequest) -> bool:
        """Return whether the connection that has sent `publish` is closed here, or is being closed."""
        return self._clients.is_closed(bytes.fromhex(connection), PubMsg.FromString(publish.payload).clientID)

    def senders(self, numbers: Container[int]) -> Iterator[RequestSender]:
        """Return the registered clients whose `Client.number` is in `numbers`, including those being closed."""
        return map(_sender, [client for client in self._state.clients.values() if client.number in numbers])

    def refuse(self, publish: ChannelRequest) -> None:
        """Tell a publisher that its message was not stored, so that it can send it again."""
        self._parser.reply_error(publish.reply, PubMsg.FromString(publish.payload).guid, responses.NOT_LEADER)
        self._shell.finish_soon()

    def _divert_acks(self, channel: Channel) -> None:
        """Divert the acks of the channel's online subscriptions too, once this broker no longer delivers to them."""
        known = [self._state.subscriptions[number] for number in channel.subscription_ids]
        inboxes = [subscription.ack_inbox.encode() for subscription in known if subscription.is_online]
        self._diverted_acks[channel.name] = inboxes
        self._parser.forward_acks(inboxes, channel.name)

    def listen_for_publishes(self, name: str) -> None:
        """Receive the channel's publishes that are sent from now on, and no earlier ones."""
        self._partition.close_one(name, self._listener.unsubscribe)
        self._partition.open_one(name, partial(self._listener.subscribe, only_new=True))

    def drop_settled(self, name: str, guids: set[bytes]) -> None:
        """Drop the next publish with each of `guids` as a duplicate: it was handled while the channel moved here."""
        self._partition.drop_settled(name, guids)

    def listen_for_acks(self, name: str, subscriptions: bytes) -> None:
        """Subscribe to the ack inboxes of an arriving channel's `subscriptions`, unless they are already received."""
        sids = self._ack_sids.setdefault(name, {})
        own_prefix = f"{self._subscriptions.ack_inbox_prefix}."
        for subscription in channel_moves.online_subscriptions_of(subscriptions):
            inbox = subscription.ack_inbox
            if inbox not in sids and not inbox.startswith(own_prefix):
                sid = self._listener.listen(inbox, self._partition.acked)
                sids[inbox] = sid
                self._parser.add_ack_sids([sid])

    def stop_listening(self, name: str) -> None:
        """Stop receiving and diverting the client requests for a channel that is not served here."""
        self._parser.stop_forwarding_acks(self._diverted_acks.pop(name, ()))
        self._partition.close_one(name, self._listener.unsubscribe)
        for sid in self._ack_sids.pop(name, {}).values():
            self._listener.unsubscribe(sid)
        self.divert(name, None)

    def serve(self, name: str, request: ChannelRequest, *, was_registered: bool) -> bool:
        """Serve a request without diverting it. Return False for an ack that no online subscription expects."""
        if request.kind == PUBLISH:
            self._partition.publish(name, request, was_registered=was_registered)
        elif request.kind == ACK:
            if (window := self._parser.ack_subjects.get(request.reply)) is None:
                return False
            self._parser.general_ack(window, request.payload)
        else:
            served = self._subscriptions
            handlers = {SUBSCRIBE: served.subscribe, UNSUBSCRIBE: served.unsubscribe, CLOSE: served.close}
            self._partition.request(handlers[request.kind], request, was_registered=was_registered)
        return True

    def ack_for_group(self, group: QueueGroup, seq: int) -> None:
        """Record the ack of a queue member that has left, so that no other member receives the message (B126)."""
        if not group.holders.at(seq):
            return
        # The dispatcher's own report would be lost if the removal of the last member is already proposed.
        self._batches.add(acknowledgement(group, [seq]))
        self._delivery.drop_pending(group.group_id, seq)

    # ---- the donor

    def release(self, channel: Channel, home: str, epoch: int, done: Done) -> None:
        """Freeze a diverted channel, stop its deliveries, and log its final progress and then its new owner."""

        def released(result: Result) -> None:
            self._divert_acks(channel)  # again, for subscriptions that were still being created
            done(result)

        self._channels.close(channel.name)
        self._delivery.detach_channel(channel)
        self._divert_acks(channel)
        self._batches.add(ReleaseChannel(channel.channel_id, home, epoch), released)
        self._partition.early_requests.retry_channel(channel.name)  # they must precede their clients' later requests

    def encode(self, channel: Channel) -> tuple[int, bytes]:
        """Serialize a channel's subscriptions. Return how many subscription IDs the recipient needs, and the bytes.

        The redelivery counts are included once the channel is released.
        """
        return channel_moves.encode(self._state, channel, self._channels.offline_counts)

    def disown(self, name: str) -> None:
        """Freeze the channel, if it exists, and stop its deliveries, because it turned out to have another owner."""
        if self.exists(name):
            self._channels.close(name)
        if name in self._state.channels:
            self._delivery.detach_channel(self._state.channels[name])

    def discard(self, channel: Channel, cause: Cause, done: Done) -> None:
        """Delete this server's copy of a channel, with its messages and subscriptions."""
        cost = 1 + (len(channel.subscription_ids) + channel.offline_groups) // SUBSCRIPTIONS_PER_REQUEST
        self._channels.delete(channel.name, done, cause, cost=cost)

    # ---- the recipient

    def creation_refusal(self, name: str) -> str:
        """Return the reason why the channel cannot be created here, or ""."""
        return self._channels.creation_refusal(name)

    def create(self, name: str, first_seq: int, origin: str, epoch: int) -> int:
        """Create an empty, frozen channel that begins at `first_seq`, and return its ID. Raises RequestError."""
        return self._channels.receive(name, first_seq, origin, epoch)

    def append(self, name: str, messages: list[bytes]) -> None:
        """Append the donor's encoded messages to a channel that is moving here. They must have its next sequences.

        Raises RequestError if an operator has ended the move by assigning the channel an owner.
        """
        if name not in self._state.arriving:
            raise RequestError("the channel has been assigned", field="channel", value=name)
        self._batches.append(self._channels.by_name[name], messages)

    def merge_clients(self, view: bytes, done: Done) -> None:
        """Register or close client connections here to match `view`, the donor's list of open and closed ones."""
        ClientMerge(self._state, self._shell, self._clients).merge(view, done)

    def adopt(self, channel: Channel, epoch: int, ids: int, subscriptions: bytes, done: Done) -> None:
        """Log that a frozen channel belongs here, with serialized `subscriptions` that need `ids` subscription IDs."""
        first_id = self._unapplied.new_subscription_id(ids)

        def adopted(result: Result) -> None:
            if not isinstance(result, Refusal):
                self._channels.offline_counts.update(channel_moves.redelivery_counts_of(subscriptions, first_id))
            done(result)

        operation = AdoptChannel(channel.channel_id, self._channels.group, first_id, subscriptions, epoch)
        self._batches.add(operation, adopted)

    def unfreeze(self, channel: Channel) -> Iterator[None]:
        """Start serving an adopted channel, and resume its deliveries, one subscription per step."""
        live = self._channels.open(channel.name)
        self._ack_sids.pop(channel.name, None)
        yield from self._delivery.attach_channel(channel, live, self._unapplied.is_ending)
        yield from self._subscriptions.close_abandoned(channel.channel_id, self._partition.abandoned)

        self._sweeper.note_messages(channel.channel_id)
        if channel.channel_id in self._state.channels_by_id and channel.name not in self._state.arriving:
            for observer in self._channels.observers:
                observer(channel.channel_id)
