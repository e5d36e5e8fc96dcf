"""Decides how a channel and its stream exchange the messages of a crossing without evicting any (O1340).

Both sides keep only their newest messages. Copying the stream's messages can therefore evict those that the channel
still owes, and appending can evict those that the source has not read. A side's *span* runs from its first message that
the other side lacks to its end, and must not exceed its *capacity*. Only `shortage` is not pure: it reads the port.
"""

import math
from typing import Final, NamedTuple

from server.config.models.channel_limits import EffectiveLimits
from server.extensions.jetstream.client import stream_limits
from server.extensions.jetstream.client.api import RECORD_OVERHEAD_BYTES
from server.extensions.jetstream.client.streams import Info
from server.extensions.port import BrokerPort
from stan_common.shell import command_line
from store.machine.state import Channel

STEP_MAX: Final = 65536
"""The number of messages in a step that no limit restricts."""

APPENDED_HEADERS_BYTES: Final = 190
"""An upper bound of the headers of an appended message, without the stream's name and the reply subject."""


class Chunk(NamedTuple):
    """The number of messages that are about to be written, and an upper bound of their size in the stream."""

    messages: int = 0
    size: int = 0


class Capacity(NamedTuple):
    """The estimated number of messages that each side keeps. It is `math.inf` without a limit."""

    channel: float
    stream: float


def append_room(stream_capacity: float, stream_span: int) -> int:
    """Return how many messages can be appended without evicting one that the source has not read."""
    return max(int(min(stream_capacity - stream_span, STEP_MAX)), 0)


def capacity_of(channel: Channel, limits: EffectiveLimits, info: Info, mean: int = 0) -> Capacity:
    """Estimate both capacities. A limit of the stream that `keep_limits` is going to raise counts at its new value.

    `mean` is the mean size of the messages to exchange, if that was measured.
    """
    config = info["config"] | stream_limits.raised_limits(info, limits)
    in_channel = max(_channel_mean(channel), _stream_mean(info), mean)
    in_stream = max(_appended_mean(channel, info, mean), _stream_mean(info))
    return Capacity(
        channel=_least(limits.max_msgs, _count_in(limits.max_bytes, in_channel)),
        stream=min(count_limit(config), _least(_count_in(config["max_bytes"], in_stream))),
    )


def count_limit(config: Info) -> float:
    """Return the number of messages that a stream keeps whatever their size."""
    return _least(config["max_msgs"], config.get("max_msgs_per_subject", -1))


def appended_chunk(channel: Channel, info: Info, count: int, mean: int = 0) -> Chunk:
    """Estimate what `count` of the channel's messages add to the stream."""
    return Chunk(count, count * _appended_mean(channel, info, mean))


def shortage(port: BrokerPort, channel: Channel, info: Info, *, owed: int, unread: int, mean: int = 0) -> str:
    """Return why the disk has no room for `owed` messages of the channel and `unread` ones of the stream, or ""."""
    lack = ""
    if owed:
        size = appended_chunk(channel, info, owed, mean).size
        lack = port.disk.stream_shortage(f"appending {owed} messages to the stream", size, size)
    if unread and not lack:
        size = unread * max(_stream_mean(info), mean)
        lack = port.disk.store_shortage(f"copying {unread} messages to the channel", size)
    return lack and f"{lack}: enlarge the volume"


def limit_refusal(
    channel: Channel, limits: EffectiveLimits, info: Info, owed: int, unread: int, *, mean: int = 0
) -> str:
    """Return the refusal of an exchange whose messages do not all fit both sides, or "".

    A source could exchange more, but would evict messages before the subscribers and consumers have read them.
    """
    if not owed:
        return ""
    capacity = capacity_of(channel, limits, info, mean)
    if owed + unread > capacity.channel:
        side, kept = "channel", capacity.channel
        remedy = "raise the channel's max_msgs or max_bytes and reload"
    elif owed + unread > capacity.stream and not stream_limits.has_channel_limits(info["config"]):
        side, kept = "stream", capacity.stream
        remedy = f"raise the stream's limits ({command_line('nats stream edit', [info['config']['name']])})"
    else:
        return ""
    return (
        f"the stream lacks {owed} of the channel's messages and the channel lacks {unread} of the stream's, but the "
        f"{side} may keep only about {kept:.0f}: {remedy}, or pass --accept-loss"
    )


def _channel_mean(channel: Channel) -> int:
    return math.ceil(channel.counted_bytes / max(channel.count, 1))


def _stream_mean(info: Info) -> int:
    mean: int = math.ceil(info["state"]["bytes"] / max(info["state"]["messages"], 1))
    return mean


def _appended_mean(channel: Channel, info: Info, mean: int) -> int:
    config = info["config"]
    subject = max(config.get("subjects") or (), key=len, default="")
    names = len(subject.encode()) + len(config["name"].encode())
    return max(_channel_mean(channel), mean) + RECORD_OVERHEAD_BYTES + APPENDED_HEADERS_BYTES + names


def _count_in(max_bytes: int, mean: int) -> int:
    """Return how many messages of `mean` bytes a size limit keeps, or 0 if there is no limit."""
    return max(max_bytes // max(mean, 1), 1) if max_bytes > 0 else 0


def _least(*limits: int) -> float:
    return min((limit for limit in limits if limit > 0), default=math.inf)
