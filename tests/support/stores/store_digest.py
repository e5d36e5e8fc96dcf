"""Hashes the logical content of a store, to compare stores however their entries were batched and stored. Pure."""

import hashlib
from dataclasses import asdict
from typing import Final

from store.machine.state import Channel, QueueGroup, State, Subscription
from store.store import Store

READ_MAX_COUNT: Final = 1024
READ_MAX_BYTES: Final = 1024 * 1024


def digest(store: Store) -> str:
    """Return a hash of the store's state and all its messages."""
    content = hashlib.sha256(digest_state(store.state).encode())
    for channel_id in sorted(store.state.channels_by_id):
        channel = store.state.channels_by_id[channel_id]
        seq = channel.first_seq
        while seq <= channel.last_seq:
            first, messages = store.reads.read_messages(channel, seq, READ_MAX_COUNT, READ_MAX_BYTES)
            if first != seq:  # placeholders for messages that the donor removed before they were copied
                assert channel.name in store.state.arriving
                content.update(f"lost {seq} to {first}".encode())
            for message in messages:
                content.update(len(message).to_bytes(4))
                content.update(message)
            seq = first + len(messages)
    return content.hexdigest()


def digest_state(state: State) -> str:
    """Return a hash of the replicated state without the messages."""
    content = [
        (state.cluster_id, state.ack_inbox_token),
        (state.next_channel_id, state.next_subscription_id, state.next_client_number),
        (state.progress_is_exact, state.used_level),
        state.configuration,
        state.former_subjects,
        state.closed.pages,
        (sorted(state.kept_records.items()), sorted(state.kept_ids.items())),
        (sorted(state.homes.items()), sorted(state.arriving.items()), sorted(state.offered.items())),
        (sorted(state.epochs.items()), sorted(state.stale.items()), state.is_restored, state.restored_ns),
        (state.reopened_ns, state.restored_clients),  # not `group_tokens`, which earlier releases do not keep
        [_channel(state.channels_by_id[number]) for number in sorted(state.channels_by_id)],
        sorted(
            (
                client.number,
                client.client_id,
                client.conn_id,
                client.heartbeat_inbox,
                (client.protocol, client.ping_interval_s, client.ping_max_out),
                sorted(client.subscription_ids),
            )
            for client in state.clients.values()
        ),
        [_subscription(state.subscriptions[number]) for number in sorted(state.subscriptions)],
        [_group(state.groups[number]) for number in sorted(state.groups)],
    ]
    return hashlib.sha256(repr(content).encode()).hexdigest()


def _channel(channel: Channel) -> tuple[object, ...]:
    return (
        channel.channel_id,
        channel.name,
        asdict(channel.limits),
        sorted(channel.extension_state.items()),
        (channel.first_seq, channel.last_seq, channel.total_bytes, channel.last_timestamp_ns),
        (sorted(channel.subscription_ids), sorted(channel.group_ids), channel.offline_groups),
    )


def _subscription(subscription: Subscription) -> tuple[object, ...]:
    return (
        (subscription.subscription_id, subscription.channel_id, subscription.client_id),
        (subscription.inbox, subscription.ack_inbox, subscription.durable_name, subscription.queue_group),
        (subscription.max_in_flight, subscription.ack_wait_s, subscription.is_online),
        (subscription.last_sent, subscription.floor, subscription.acked.encode(), subscription.maybe_sent_to),
        (subscription.group_id, subscription.slot, subscription.offline_since_ns),
        (subscription.lost, subscription.tallies.encode(), subscription.delays.encode()),
    )


def _group(group: QueueGroup) -> tuple[object, ...]:
    return (
        (group.group_id, group.channel_id, group.durable_name, group.name),
        (group.holders.floor, group.holders.encode(), group.maybe_sent_to),
        [(slot, member.subscription_id) for slot, member in group.members.items()],
        asdict(group.last_member),
        (group.lost, group.tallies.encode(), group.delays.encode(), group.peak_in_flight, group.max_in_flight),
    )
