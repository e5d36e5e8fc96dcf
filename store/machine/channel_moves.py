"""Applies the operations that move a channel between cluster groups with the same cluster ID (O476). Pure.

Each cluster group has its own log, and a move writes to both:

1. OfferChannel (donor) allows the recipient to copy the channel.
2. ReceiveChannel (recipient) creates the copy, which is filled while the donor continues to serve the channel.
3. ReleaseChannel (donor) is the commit point. Until then the donor owns the channel, and the copy can be discarded.
4. AdoptChannel (recipient) activates the copy, after the recipient has fetched the remaining data.

The *handover*, called `content` here, is everything that moves except the messages: the subscriptions, queue groups,
clients and extension state. A channel's *home* is the cluster group that owns it, and its *epoch* rises
with each change of owner.
"""

from collections.abc import Iterable, Mapping
from itertools import count
from typing import Final

from store.entries.operations import (
    AdoptChannel,
    MarkDurable,
    OfferChannel,
    Operation,
    ReceiveChannel,
    ReleaseChannel,
    SetDelays,
    SetExtensionState,
)
from store.machine import channels, clients, refusals, subscribers
from store.machine import subscribers_pb2 as pb
from store.machine.channel_parts import PARTS
from store.machine.handlers import applies
from store.machine.state import Channel, Consumer, QueueGroup, Refusal, Result, State, Subscription

MOVE_KEY: Final = "moves.move"
"""The extension state key under which the donor and the recipient record which move a channel is part of."""


@applies(ReceiveChannel)
def receive(state: State, operation: ReceiveChannel) -> Result:
    """Create the recipient's empty copy. It is marked as arriving, and is not served until the move is complete."""
    refusal = channels.create(state, operation)
    if refusal is None:
        channel = state.channels[operation.name]
        channel.first_seq = operation.first_seq
        channel.last_seq = operation.first_seq - 1
        state.arriving[operation.name] = operation.origin
    return refusal


@applies(OfferChannel)
def offer(state: State, operation: OfferChannel) -> Result:
    """Allow the cluster group `operation.home` to copy the channel. An empty name withdraws the offer."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None or channel.name in state.arriving or channel.name in state.stale:
        return refusals.UNKNOWN_CHANNEL
    state.offered.pop(channel.name, None)
    if operation.home:
        state.offered[channel.name] = operation.home
    state.changes.is_cluster_changed = True
    return None


@applies(ReleaseChannel)
def release(state: State, operation: ReleaseChannel) -> Result:
    """Commit a move in the donor, by recording the recipient as the channel's owner."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None or channel.name in state.arriving or channel.name in state.stale:
        return refusals.UNKNOWN_CHANNEL
    state.set_owner(channel.name, operation.home, operation.epoch)
    state.offered.pop(channel.name, None)
    return None


def required_level(state: State, channel: Channel) -> int:
    """Return the feature level that a cluster group needs to receive all of `channel`, or 0 if any level will do."""
    return max(part.level(state, channel) for part in PARTS)


def encode(state: State, channel: Channel, counts: Mapping[int, Mapping[int, int]] | None = None) -> tuple[int, bytes]:
    """Serialize everything that moves with a channel, except its messages.

    Return the number of subscription IDs that the recipient must allocate, and the encoded handover. `counts` holds the
    leader's redelivery counts, by subscription or queue group ID.
    """
    content = pb.Handover()
    for part in PARTS:
        part.hand_over(state, channel, content)
    if counts:
        # Queue members have no progress of their own. Their counts belong to the queue group.
        plain = [record for record in content.subscriptions if record.progress]
        for record in (*content.groups, *plain):
            record.redelivery_counts.update(counts.get(record.number, {}))
    return len(content.subscriptions) + len(content.groups), content.SerializeToString()


def restoring_operations(channel: Channel, content: bytes) -> list[Operation]:
    """Return the operations that give `channel` the handover's extension state. They must precede AdoptChannel."""
    handover = pb.Handover.FromString(content)
    return [operation for part in PARTS for operation in part.restore(channel, handover)]


def needs_level_6(content: bytes) -> bool:
    """Return whether the handover has redelivery delays or an active queue member.

    AdoptChannel keeps these only if the recipient already uses feature level 6.
    """
    handover = pb.Handover.FromString(content)
    if any(pb.Group.FromString(record.content).delays for record in handover.groups):
        return True
    subscriptions = (pb.Subscription.FromString(record.content) for record in handover.subscriptions)
    return any(subscription.delays or subscription.is_active for subscription in subscriptions)


def redelivery_counts_of(content: bytes, first_id: int) -> dict[int, dict[int, int]]:
    """Return the handover's redelivery counts, by new subscription or queue group ID (from `first_id`) and sequence."""
    handover = pb.Handover.FromString(content)
    # `_decode_subscribers` assigns the IDs in the same order.
    records = enumerate((*handover.groups, *handover.subscriptions), first_id)
    return {number: dict(record.redelivery_counts) for number, record in records if record.redelivery_counts}


def online_subscriptions_of(content: bytes) -> list[Subscription]:
    records = pb.Handover.FromString(content).subscriptions
    subscriptions = [subscribers.decode_subscription(0, record.content, record.progress or None) for record in records]
    return [subscription for subscription in subscriptions if subscription.is_online]


@applies(AdoptChannel)
def adopt(state: State, operation: AdoptChannel, time_ns: int = 0) -> Result:
    """Complete a move in the recipient: become the channel's owner, and add its subscriptions and queue groups.

    The leader has already registered the donor's clients. An old entry, in which `epoch` is 0, has no such
    registrations before it, so the subscribers' clients are registered here.
    """
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None or channel.name not in state.arriving:
        return refusals.UNKNOWN_CHANNEL
    if operation.first_subscription_id < state.next_subscription_id:
        return Refusal(f"subscription id {operation.first_subscription_id} is not above all earlier ones")
    if channel.subscription_ids or channel.group_ids:
        return Refusal(f'channel "{channel.name}" has subscriptions already')

    content = pb.Handover.FromString(operation.subscriptions)
    groups, subscriptions = _decode_subscribers(content, channel.channel_id, operation.first_subscription_id)
    positions = [subscription.last_sent for subscription in subscriptions] + [group.holders.last for group in groups]
    sent = max(positions, default=0)
    if sent > channel.last_seq:
        return Refusal(f"subscriptions were sent {sent}, the copy ends with {channel.last_seq}")

    _drop_unsupported(state, (*groups, *subscriptions))
    owners = [subscribers.decode_client(0, record) for record in content.clients]
    for group in groups:
        state.add_group(group)
    if operation.epoch:
        state.use_level(SetExtensionState.level)
        channel.extension_state.pop(MOVE_KEY, None)
        state.changes.extension_state.add(channel.channel_id)
    else:
        for client in owners:
            if client.client_id not in state.clients:
                clients.register(state, client)
    clients.add_moved(state, owners if operation.epoch else (), subscriptions, time_ns)

    for part in PARTS:
        part.note_changed(state, channel)
    state.next_subscription_id = operation.first_subscription_id + len(groups) + len(subscriptions)
    state.set_owner(channel.name, operation.home, operation.epoch)
    del state.arriving[channel.name]
    return None


def _drop_unsupported(state: State, consumers: Iterable[Consumer]) -> None:
    """Clear the fields whose feature level the cluster group has not used.

    Until it has, the same entry may be applied by nodes that ignore these fields, and all must reach the same state.
    """
    for consumer in consumers:
        if state.used_level < MarkDurable.level:
            consumer.moved = None
        if state.used_level < SetDelays.level:
            consumer.delays.clear()
            if isinstance(consumer, Subscription):
                consumer.is_active = False


def _decode_subscribers(
    content: pb.Handover, channel_id: int, first_id: int
) -> tuple[list[QueueGroup], list[Subscription]]:
    """Decode the queue groups and subscriptions, and give them consecutive new IDs from `first_id`."""
    ids = count(first_id)
    groups = [subscribers.decode_group(next(ids), record.content, record.progress) for record in content.groups]
    group_ids = {record.number: group.group_id for record, group in zip(content.groups, groups, strict=True)}
    subscriptions = [
        subscribers.decode_subscription(next(ids), record.content, record.progress or None)
        for record in content.subscriptions
    ]

    # The records still refer to the donor's channel and queue group IDs.
    for subscription in subscriptions:
        subscription.channel_id = channel_id
        subscription.group_id = group_ids.get(subscription.group_id, 0)
    for group in groups:
        group.channel_id = channel_id
    return groups, subscriptions
