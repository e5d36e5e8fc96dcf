"""Serializes clients, subscriptions and queue groups for storage and for channel moves. Pure.

A subscription or queue group has two records. Its delivery state (what was sent and acknowledged) can change with every
entry and is packed as plain integers. Its other fields rarely change and are encoded with protobuf (subscribers.proto).
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from store.codec import codec_of
from store.entries.holders import Holders
from store.entries.ranges import Ranges
from store.entries.tallies import Delays, Tallies
from store.machine import subscribers_pb2 as pb
from store.machine.state import Client, QueueGroup, State, Subscription

PROGRESS: Final = struct.Struct("<QQ")
CLIENTS_PER_PIECE: Final = 250

# The fields named here are not copied automatically: they form the record's key, or are encoded separately.
_CLIENT: Final = codec_of(Client, pb.Client, "number")
_SUBSCRIPTION: Final = codec_of(
    Subscription, pb.Subscription, "subscription_id", "last_sent", "floor", "acked", "tallies", "delays"
)
_GROUP: Final = codec_of(QueueGroup, pb.Group, "group_id", "holders", "tallies", "delays")


def encode_client(client: Client) -> bytes:
    """Serialize a client, except for its serial number, which is the key of its stored record."""
    return _CLIENT.write(pb.Client(), client).SerializeToString()


def decode_client(number: int, content: bytes) -> Client:
    """Decode the stored client with the serial `number`. The result has no subscriptions yet."""
    return _CLIENT.read(pb.Client.FromString(content), number=number)


def encode_view(state: State) -> Iterator[bytes]:
    """Serialize the registered and the recently closed connections, for another cluster group to merge (O791).

    The pieces are encoded lazily, but show the state at this call. Concatenated, they are one ClientView message.
    """
    clients = list(state.clients.values())
    starts = range(0, len(clients), CLIENTS_PER_PIECE)
    closed = pb.ClientView(closed=state.closed.recent()).SerializeToString()
    return chain([closed], (_encode_clients(clients[start : start + CLIENTS_PER_PIECE]) for start in starts))


def _encode_clients(clients: Iterable[Client]) -> bytes:
    return pb.ClientView(clients=map(encode_client, clients)).SerializeToString()


def decode_view(view: bytes) -> tuple[bytes, Iterator[Client]]:
    """Decode the result of `encode_view`. Raises DecodeError.

    Return the concatenated digests of the closed connections, and the registered clients.
    """
    content = pb.ClientView.FromString(view)
    return content.closed, (decode_client(number=0, content=record) for record in content.clients)


def encode_subscription(subscription: Subscription) -> bytes:
    """Serialize a subscription for storage, without its delivery state and its ID, which is the record's key."""
    record = pb.Subscription()
    if subscription.tallies:
        record.tallies = subscription.tallies.encode()
    if subscription.delays:
        record.delays = subscription.delays.encode()
    return _SUBSCRIPTION.write(record, subscription).SerializeToString()


def encode_progress(subscription: Subscription) -> bytes:
    """Serialize a subscription's last sent sequence, ack floor and acknowledged ranges."""
    return PROGRESS.pack(subscription.last_sent, subscription.floor) + subscription.acked.encode()


def decode_subscription(subscription_id: int, content: bytes, progress: bytes | None) -> Subscription:
    """Decode a subscription from its two records. `progress` is None for a queue member, which has only one."""
    record = pb.Subscription.FromString(content)
    last_sent = floor = 0
    acked = b""
    if progress is not None:
        last_sent, floor = PROGRESS.unpack_from(progress)
        acked = progress[PROGRESS.size :]
    return _SUBSCRIPTION.read(
        record,
        subscription_id=subscription_id,
        last_sent=last_sent,
        floor=floor,
        acked=Ranges.decode(acked),
        tallies=Tallies.decode(record.tallies),
        delays=Delays.decode(record.delays),
    )


def encode_group(group: QueueGroup) -> bytes:
    """Serialize a queue group for storage, without its delivery state, its members and its ID (the record's key)."""
    record = pb.Group(tallies=group.tallies.encode(), delays=group.delays.encode())
    _GROUP.write(record, group)
    if group.members:
        record.ClearField("last_member")
    return record.SerializeToString()


def encode_group_progress(group: QueueGroup) -> bytes:
    return group.holders.encode()


def decode_group(group_id: int, content: bytes, progress: bytes) -> QueueGroup:
    """Decode a queue group from its two records. Its `members` is left empty."""
    record = pb.Group.FromString(content)
    return _GROUP.read(
        record,
        group_id=group_id,
        holders=Holders.decode(progress),
        tallies=Tallies.decode(record.tallies),
        delays=Delays.decode(record.delays),
    )
