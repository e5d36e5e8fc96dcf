"""Sets and serializes the small values that extensions keep with a channel, such as a position (O700). Pure.

The values are opaque to the store. Like the other records and unlike messages, the store does not encrypt them.
"""

from typing import Final

from store.entries.operations import SetExtensionState
from store.machine import refusals
from store.machine.handlers import applies
from store.machine.state import Channel, Refusal, Result, State
from store.machine.subscribers_pb2 import ExtensionState

# A channel's values are one record. These limits keep it below 64 KiB, the size of a column in the MySQL schema.
KEYS_MAX: Final = 32
KEY_MAX_BYTES: Final = 256
VALUE_MAX_BYTES: Final = 1024


@applies(SetExtensionState)
def put(state: State, operation: SetExtensionState) -> Result:
    """Set a value of a channel, or remove it if the new value is empty."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None:
        return refusals.UNKNOWN_CHANNEL
    key, value, values = operation.key, operation.value, channel.extension_state
    if operation.last_seq > channel.last_seq:
        return Refusal(
            f'value "{key}" describes message {operation.last_seq}, the channel ends with {channel.last_seq}'
        )
    if not 0 < (size := len(key.encode())) <= KEY_MAX_BYTES:
        return Refusal(f"extension state key has {size} bytes, allowed: 1 to {KEY_MAX_BYTES}")
    if len(value) > VALUE_MAX_BYTES:
        return Refusal(f'value "{key}" has {len(value)} bytes, allowed: at most {VALUE_MAX_BYTES}')
    if not value:
        values.pop(key, None)
    elif key in values or len(values) < KEYS_MAX:
        values[key] = value
    else:
        return Refusal(f'cannot add value "{key}": channel "{channel.name}" has the maximum of {KEYS_MAX} values')
    state.changes.extension_state.add(channel.channel_id)
    return None


def encode(channel: Channel) -> bytes:
    """Serialize a channel's values. The result is empty if it has none, and no record is stored then."""
    return ExtensionState(by_key=channel.extension_state).SerializeToString(deterministic=True)


def decode(content: bytes) -> dict[str, bytes]:
    """Decode a channel's values, sorted by key."""
    return dict(sorted(ExtensionState.FromString(content).by_key.items()))
