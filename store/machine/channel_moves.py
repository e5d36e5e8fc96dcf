"""Applies the operations that move a channel between cluster groups with the same cluster ID (O476). Pure.

Each cluster group has its own log, and a move writes to both:

1. OfferChannel (donor) allows the recipient to copy the channel.
2. ReceiveChannel (recipient) creates the copy, which is filled while the donor continues to serve the channel.
3. ReleaseChannel (donor) is the commit point. Until then the donor owns the channel, and the copy can be discarded.
4. AdoptChannel (recipient) activates the copy, after the recipient has fetched the remaining data.
"""

from itertools import count

from store.entries.operations import AdoptChannel, ConnectClient, OfferChannel, ReceiveChannel, ReleaseChannel
from store.machine import channels, clients, refusals, subscribers
from store.machine import subscribers_pb2 as pb
from store.machine.handlers import applies
from store.machine.state import Channel, Group, Refusal, Result, State, Subscription, group_key


@applies(ReceiveChannel)
def receive(state: State, operation: ReceiveChannel) -> Result:
    """Create an empty channel to receive the messages of a channel that another Raft cluster is moving here.

    The copy is marked as arriving, and is not served until the move is complete.
    """
    refusal = channels.create(state, operation)
    if refusal is None:
        channel = state.channels[operation.name]
        channel.first_seq, channel.last_seq = operation.first_seq, operation.first_seq - 1
        state.arriving[operation.name] = operation.origin
    return refusal


@applies(OfferChannel)
def offer(state: State, operation: OfferChannel) -> Result:
    """Start a channel move by recording which other Raft cluster (cluster group) may copy the channel and take it over.

    An empty `operation.home` withdraws the offer.
    """
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None or channel.name in state.arriving:
        return refusals.UNKNOWN_CHANNEL
    state.offered.pop(channel.name, None)
    if operation.home:
        state.offered[channel.name] = operation.home
    state.changes.is_cluster_changed = True
    return None


@applies(ReleaseChannel)
def release(state: State, operation: ReleaseChannel) -> Result:
    """Commit a channel's move to another cluster group (Raft cluster) by recording that group as its owner."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None or channel.name in state.arriving:
        return refusals.UNKNOWN_CHANNEL
    state.homes[channel.name] = operation.home
    state.offered.pop(channel.name, None)
    state.changes.is_cluster_changed = True
    return None


def encode(state: State, channel: Channel) -> tuple[int, bytes]:
    """Serialize a channel's subscriptions, queue groups and online clients, to move it to another Raft cluster.

    Return the number of IDs that the recipient must allocate, and the bytes for `AdoptChannel.subscriptions`.
    """
    subscriptions = [state.subscriptions[number] for number in channel.subscription_ids]
    groups = [state.groups[number] for number in channel.group_ids]
    client_ids = dict.fromkeys(one.client_id for one in subscriptions if one.is_online)
    content = pb.Handover(
        clients=[subscribers.encode_client(state.clients[client_id]) for client_id in client_ids],
        groups=[
            pb.Handover.Record(
                number=one.group_id,
                content=subscribers.encode_group(one),
                progress=subscribers.encode_group_progress(one),
            )
            for one in groups
        ],
        subscriptions=[
            pb.Handover.Record(
                number=one.subscription_id,
                content=subscribers.encode_subscription(one),
                progress=b"" if one.queue_group else subscribers.encode_progress(one),
            )
            for one in subscriptions
        ],
    )
    return len(subscriptions) + len(groups), content.SerializeToString()


def clients_of(content: bytes) -> list[str]:
    """Return the IDs of the online clients in `content`, a moved channel's serialized subscriptions."""
    return [subscribers.decode_client(0, one).client_id for one in pb.Handover.FromString(content).clients]


def ack_inboxes_of(content: bytes) -> list[str]:
    """Return the ack inboxes of the online subscriptions in `content`, a moved channel's serialized subscriptions."""
    records = pb.Handover.FromString(content).subscriptions
    subscriptions = [subscribers.decode_subscription(0, one.content, one.progress or None) for one in records]
    return [one.ack_inbox for one in subscriptions if one.is_online]


@applies(AdoptChannel)
def adopt(state: State, operation: AdoptChannel) -> Result:
    """Complete a channel's move to this Raft cluster: serve its copy, and add its subscriptions and queue groups.

    Their clients are registered if this cluster does not know them yet, so they continue without missing a message.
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
    sent = max([one.last_sent for one in subscriptions] + [one.holders.last for one in groups], default=0)
    if sent > channel.last_seq:
        return Refusal(f"subscriptions were sent {sent}, the copy ends with {channel.last_seq}")
    for record in content.clients:
        client = subscribers.decode_client(0, record)
        if client.client_id not in state.clients:
            clients.connect(
                state,
                ConnectClient(
                    client.client_id,
                    client.conn_id,
                    client.heartbeat_inbox,
                    client.protocol,
                    client.ping_interval_s,
                    client.ping_max_out,
                ),
            )
    for group in groups:
        state.groups[group.group_id] = state.groups_by_key[channel.channel_id, group.durable_name, group.name] = group
        channel.group_ids[group.group_id] = None
        state.changes.groups.add(group.group_id)
        state.changes.group_progress.add(group.group_id)
    for subscription in subscriptions:
        _add_subscription(state, channel, subscription)
    channel.offline_groups = sum(not state.groups[number].members for number in channel.group_ids)
    state.next_subscription_id = operation.first_subscription_id + len(groups) + len(subscriptions)
    state.homes[channel.name] = operation.home
    del state.arriving[channel.name]
    state.changes.is_cluster_changed = True
    return None


def _decode_subscribers(content: pb.Handover, channel_id: int, first_id: int) -> tuple[list[Group], list[Subscription]]:
    """Decode the queue groups and subscriptions, and give them consecutive new IDs from `first_id`."""
    ids = count(first_id)
    groups = [subscribers.decode_group(next(ids), one.content, one.progress) for one in content.groups]
    group_ids = {one.number: group.group_id for one, group in zip(content.groups, groups, strict=True)}
    subscriptions = [
        subscribers.decode_subscription(next(ids), one.content, one.progress or None) for one in content.subscriptions
    ]
    for subscription in subscriptions:
        subscription.channel_id = channel_id
        subscription.group_id = group_ids.get(subscription.group_id, 0)
    for group in groups:
        group.channel_id = channel_id
    return groups, subscriptions


def _add_subscription(state: State, channel: Channel, subscription: Subscription) -> None:
    """Add a subscription of a channel moved from another Raft cluster, with its position, acks and online status."""
    number = subscription.subscription_id
    state.subscriptions[number] = subscription
    channel.subscription_ids[number] = None
    if subscription.queue_group:
        state.groups_by_key[group_key(subscription)].members[subscription.slot] = subscription
    else:
        state.changes.progress.add(number)
        if subscription.durable_name:
            state.durables[subscription.client_id, channel.channel_id, subscription.durable_name] = subscription
    if subscription.is_online:
        state.clients[subscription.client_id].subscription_ids[number] = None
    state.changes.subscriptions.add(number)
