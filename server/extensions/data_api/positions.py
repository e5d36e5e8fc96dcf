"""Validates the sequence numbers in data API requests. Pure.

A sequence beyond the end of a channel is refused, because it is more likely a mistake than a request for everything.
"""

from server.extensions.data_api.context import Request
from server.extensions.data_api.fields import format_value, invalid_value, number
from store.machine.state import Channel


def sequence(request: Request, name: str, channel: Channel, *, default: int) -> int:
    """Return the field `name`, which must be a sequence that `channel` has assigned, or `default` if it is absent.

    The message itself may have been removed. Raises RequestError for any other value.
    """
    if name not in request:
        return default
    value = number(request, name)
    if not 1 <= value <= channel.last_seq:
        raise invalid_value(name, value, allowed_sequences(channel.name, channel.first_seq, channel.last_seq))
    return value


def allowed_sequences(channel: str, first: int, last: int) -> str:
    """Describe the valid sequences of a channel that stores `first` to `last`, for use in an error message."""
    if first > last:
        return f"none, since channel {format_value(channel)} is empty"
    return f"{first} to {last}, the sequences in channel {format_value(channel)}"
