"""Measures the messages of a crossing, which can be much larger than the mean message of either side (O1385, O1386)."""

import math
from collections.abc import Iterable
from contextlib import aclosing
from functools import partial
from itertools import accumulate
from typing import Final

from server.broker.loading import read_loaded
from server.extensions.jetstream.api import JetStream
from server.extensions.jetstream.reading import PULL_MAX, PULL_MAX_BYTES, StreamMessage, read_batches
from server.extensions.jetstream.stream_size import Chunk
from server.extensions.jetstream.streams import Info
from server.extensions.port import BrokerPort
from store.machine.state import Channel

SAMPLE_MAX: Final = Chunk(16384, 8 * 1024 * 1024)
"""How much of each side is read before a switch. The rest is assumed to have the same mean size."""

RECORD_OVERHEAD_MIN_BYTES: Final = 16
"""The least that any of JetStream's storage types counts in addition to a message's subject, headers and payload."""


async def channel_bytes(port: BrokerPort, channel: Channel, first: int, count: int) -> int:
    """Return what the channel counts for `count` of its messages from the sequence `first` on."""
    read = size = 0
    while _needs_more(read, size, count):
        reading = partial(port.store.reads.read_messages, channel, first, min(count - read, PULL_MAX), PULL_MAX_BYTES)
        first, messages = await read_loaded(port.shell, reading)
        if not messages:
            break
        first += len(messages)
        read += len(messages)
        size += sum(len(message) + channel.limits.message_overhead for message in messages)
    return math.ceil(size * count / max(read, 1))


async def stream_bytes(jetstream: JetStream, stream: str, first: int, count: int) -> int:
    """Return the size of `count` of the stream's messages from the sequence `first` on. Raises JetStreamError."""
    read = size = 0
    if count:
        async with aclosing(read_batches(jetstream, stream, first)) as batches:
            async for messages in batches:
                read += len(messages)
                size += sum(map(_record_bytes, messages))
                if not _needs_more(read, size, count):
                    break
    return math.ceil(size * count / max(read, 1))


def _needs_more(read: int, size: int, count: int) -> bool:
    return read < min(count, SAMPLE_MAX.messages) and size < SAMPLE_MAX.size


async def count_fitting(jetstream: JetStream, info: Info, passed: int, sizes: Iterable[int]) -> int:
    """Return how many records of `sizes` a stream with `max_bytes` takes without evicting a message after `passed`.

    A stream that has no such message, or evicts none, is always offered one. Raises JetStreamError.
    """
    config, state = info["config"], info["state"]
    totals = list(accumulate(sizes))
    room: int = config["max_bytes"] - state["bytes"]
    least = 0
    if config.get("discard") == "new":
        least = 1  # it would accept a small message after it has refused a large one, which changes their order
    elif passed >= state["last_seq"] or not state["messages"]:
        least = 1
        room = config["max_bytes"]
    elif room < totals[-1] and state["first_seq"] <= passed:
        async with aclosing(read_batches(jetstream, config["name"], state["first_seq"])) as batches:
            async for messages in batches:
                room += sum(_record_bytes(one) for one in messages if one.sequence <= passed)
                if room >= totals[-1] or messages[-1].sequence >= passed:
                    break
    return max(sum(total <= room for total in totals), least)


def _record_bytes(message: StreamMessage) -> int:
    return RECORD_OVERHEAD_MIN_BYTES + len(message.subject) + len(message.headers) + len(message.payload)
