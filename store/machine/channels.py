"""Creates and deletes channels (B200, B336). Pure."""

from store.entries.operations import CreateChannel, DeleteChannel, ReceiveChannel
from store.machine import extension_state, refusals
from store.machine.channel_parts import PARTS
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
    add(state, Channel(operation.channel_id, operation.name, operation.limits))
    return None


def add(state: State, channel: Channel) -> None:
    state.channels[channel.name] = state.channels_by_id[channel.channel_id] = channel
    state.next_channel_id = max(state.next_channel_id, channel.channel_id + 1)
    extension_state.inherit(state, channel)
    for part in PARTS:
        part.note_changed(state, channel)
    state.changes.is_counter_changed = True


@applies(DeleteChannel)
def delete(state: State, operation: DeleteChannel) -> Result:
    """Delete a channel with everything that belongs to it, including the subscriptions that are online."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None:
        return refusals.UNKNOWN_CHANNEL
    for part in PARTS:
        part.remove(state, channel)
    return None
