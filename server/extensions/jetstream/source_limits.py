"""Keeps the limits of a stream managed after its channel's publishers have moved to it (O1341).

Unlike a mirror, this never lowers a limit, because the stream may now have the only copy of a message.
"""

from server.extensions.jetstream import streams
from server.extensions.jetstream.crossing import crossing_of
from server.extensions.jetstream.crossing_room import appended_chunk
from server.extensions.jetstream.frames import header_bytes
from server.extensions.jetstream.runner import Shared
from server.extensions.jetstream.status import count_of
from server.extensions.jetstream.stream_size import SizeRule
from server.extensions.jetstream.streams import Info
from store.machine.state import Channel


async def keep_limits(shared: Shared, channel: Channel, info: Info) -> Info:
    """Set or raise the managed limits of a switched channel's stream, and return it. Raises JetStreamError.

    The size limit allows for the messages that are still to be appended.
    """
    config, limits = info["config"], shared.port.limits_of(channel.name)
    if streams.channel_of(config) != channel.name:
        return info

    subject = max(config.get("subjects") or (), key=len, default="")
    headers = header_bytes(config["name"], info["state"]["last_seq"])
    size = SizeRule.of(limits, channel.name, subject, headers, channel.limits.message_overhead)
    crossing = crossing_of(channel)
    owed = min(count_of(crossing.remaining), channel.count) if crossing else 0
    incoming = appended_chunk(channel, info, owed)
    return await streams.grow(shared.jetstream, info, limits, size, incoming, shared.reservations)
