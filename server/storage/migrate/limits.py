"""Finds the imported channels that limits would trim at the first start, and the options that prevent it. Pure.

The original Go server's file store does not record its limits, so the default limits are assumed. Its files also retain
messages for a while after limits have removed them. Its SQL store does record the limits, but a file store counts more
bytes per message than an SQL store (O511).
"""

from collections.abc import Mapping, Sequence
from typing import Final

from server.config.model import StoreLimits
from server.storage.migrate.report import ChannelReport
from store.constants import FILE_MESSAGE_OVERHEAD

DEFAULTS: Final = StoreLimits()


def check_limits(channels: Sequence[ChannelReport], byte_limits: Mapping[str, int]) -> tuple[list[str], list[str]]:
    """Return warnings about imported channels that exceed their limits, and server options that avoid trimming them.

    `byte_limits` maps each channel to its max_bytes in the source, if the source records it.
    """
    warnings: list[str] = []
    options: dict[str, None] = {}
    if len(channels) > DEFAULTS.max_channels:
        options["-max_channels 0"] = None
        warnings.append(f"{len(channels):,} channels exceed max_channels, by default {DEFAULTS.max_channels:,}")
    for one in channels:
        size = one.message_bytes + FILE_MESSAGE_OVERHEAD * one.messages
        allowed = byte_limits.get(one.name, 0)
        above = []
        if one.messages > DEFAULTS.max_msgs:
            options["-max_msgs 0"] = None
            above.append(f"max_msgs, by default {DEFAULTS.max_msgs:,}")
        if size > DEFAULTS.max_bytes:
            options["-max_bytes 0"] = None
            above.append(f"max_bytes, by default {DEFAULTS.max_bytes:,}")
        if 0 < allowed < size:
            above.append(
                f"its max_bytes of {allowed:,} (a file store counts {FILE_MESSAGE_OVERHEAD} more bytes per message)"
            )
        if above:
            summary = f'channel "{one.name}" has {one.messages:,} messages, which count as {size:,} bytes'
            removes = (
                "removes the oldest messages"
                if byte_limits
                else "removes the oldest messages, as the original did if it had the same limits"
            )
            warnings.append(f"{summary}, above {' and '.join(above)}. Starting with these limits {removes}")
    return warnings, list(options)
