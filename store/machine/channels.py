"""Creates and deletes channels (B200, B336). Pure."""

from store.entries.operations import CreateChannel, DeleteChannel, ReceiveChannel
from store.machine import queue_groups, refusals, subscriptions
from store.machine.handlers import applies
from store.machine.state import Channel, Refusal, Result, State


@applies(CreateChannel)
def create(state: State, operation: CreateChannel | ReceiveChannel) -> Result:
    """Create a channel, unless its name exists or its ID has been used before.

    An ID cannot be reused because records of a deleted channel may still be on disk.
    """
    if operation.name in state.channels:
        return Refusal(f'channel "{operation.name}" exists already')
    if operation.channel_id < state.next_channel_id:
        return Refusal(f"channel id {operation.channel_id} is not above all earlier ones")
    channel = Channel(operation.channel_id, operation.name, operation.limits)
    state.channels[channel.name] = channel
    state.channels_by_id[channel.channel_id] = channel
    state.next_channel_id = channel.channel_id + 1
    state.changes.channels.add(channel.channel_id)
    if channel.limits.by_leader is not None:
        state.changes.limits.add(channel.channel_id)
    state.changes.is_cluster_changed = True
    return None


@applies(DeleteChannel)
def delete(state: State, operation: DeleteChannel) -> Result:
    """Delete a channel with its messages, queue groups and subscriptions, including those that are online."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None:
        return refusals.UNKNOWN_CHANNEL
    subscriptions.remove(state, [state.subscriptions[subscription_id] for subscription_id in channel.subscription_ids])
    for group_id in list(channel.group_ids):  # only offline queue groups remain
        queue_groups.remove(state, state.groups[group_id])
    state.tail.drop_all(channel.tail)
    for moving in (state.arriving, state.offered):
        if moving.pop(channel.name, None) is not None:
            state.changes.is_cluster_changed = True
    del state.channels[channel.name]
    del state.channels_by_id[channel.channel_id]
    state.changes.channels.add(channel.channel_id)
    if channel.limits.by_leader is not None:
        state.changes.limits.add(channel.channel_id)
    state.changes.deleted.append(channel)
    return None
