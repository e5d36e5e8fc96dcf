"""Keeps `channels delete` from deleting a channel under subscribers, which would not notice it (O582, O1202).

The leader decides when it deletes each channel. The check before the prompt only keeps a command that is bound to fail
from deleting some of its channels.
"""

from collections.abc import Sequence

from server.config.units import quote
from server.protocol.data_requests import ChannelInfo


def subscriber_refusal(channels: Sequence[ChannelInfo], *, close_clients: bool) -> str:
    """Return the reason why subscribers prevent the deletion of these channels, or ""."""
    blocked = [channel for channel in channels if channel.clients]
    if close_clients or not blocked:
        return ""

    others = f" (one of {len(blocked):,} such channels)" if len(blocked) > 1 else ""
    return (
        f"channel {quote(blocked[0].name)}{others} has online subscribers, which would not notice the deletion:"
        " stop them, or pass --close-clients"
    )
