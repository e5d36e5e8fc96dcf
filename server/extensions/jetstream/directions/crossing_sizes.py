"""Measures the messages of a crossing, which can be much larger than the mean message of either side (O1340)."""

import math
from collections.abc import Iterable
from contextlib import aclosing
from functools import partial
from itertools import accumulate
from typing import Final, NamedTuple

from server.broker.loading import read_loaded
from server.extensions.jetstream.client.api import JetStream
from server.extensions.jetstream.client.reading import PULL_MAX, PULL_MAX_BYTES, StreamMessage, read_batches
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.directions.crossing_room import Chunk
from server.extensions.port import BrokerPort
from store.machine.state import Channel

SAMPLE_MAX: Final = Chunk(16384, 8 * 1024 * 1024)
"""How much of each side is read before a switch."""

RECORD_OVERHEAD_MIN_BYTES: Final = 16
"""The least that any of JetStream's storage types counts in addition to a message's subject, headers and payload."""


class Size(NamedTuple):
    """The size of some messages, in bytes. The two values differ only if a part of the messages was not read."""

    estimate: int
    """The size if that part has the mean size of the others."""
    most: int
    """An upper bound, because that part can have any size. It is then all that the channel or stream stores."""

    @classmethod
    def of(cls, sample: Chunk, count: int, stored_bytes: int) -> Size:
        estimate = math.ceil(sample.size * count / max(sample.messages, 1))
        is_cut = sample.messages < count and not _needs_more(sample.messages, sample.size, count)
        return cls(estimate, stored_bytes if is_cut else estimate)


async def channel_bytes(port: BrokerPort, channel: Channel, first: int, count: int) -> Size:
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
    return Size.of(Chunk(read, size), count, channel.counted_bytes)


async def stream_bytes(jetstream: JetStream, info: Info, first: int, count: int) -> Size:
    """Return the size of `count` of the stream's messages from the sequence `first` on. Raises JetStreamError."""
    read = size = 0
    if count:
        async with aclosing(read_batches(jetstream, info["config"]["name"], first)) as batches:
            async for messages in batches:
                read += len(messages)
                size += sum(map(_record_bytes, messages))
                if not _needs_more(read, size, count):
                    break
    return Size.of(Chunk(read, size), count, info["state"]["bytes"])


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
