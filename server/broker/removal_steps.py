"""Spreads the removal of many messages over several log entries, as applying one blocks the event loop. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from store.entries.operations import Limits
from store.machine.state import Channel

STEP_BYTES: Final = 16 * 1024 * 1024
"""The approximate size of the messages that one entry may remove. That is about 250 blocks, and takes 5 ms."""

STEP_MESSAGES: Final = 20_000
"""The most messages that one entry may remove. A byte limit is not enough, as each tiny message may be a block."""


def first_seq_steps(channel: Channel, first_seq: int) -> Iterator[int]:
    """Yield the channel's new first sequence for each log entry of a gradual removal, ending with `first_seq`."""
    if first_seq <= channel.last_seq:  # removing all messages needs no per-block work
        step = _messages_per_step(channel)
        yield from range(channel.first_seq + step, first_seq, step)
    yield first_seq


def steps(channel: Channel, limits: Limits) -> Iterator[Limits]:
    """Yield progressively tighter channel limits, one for each log entry, ending with `limits`."""
    messages = _messages_per_step(channel)

    # `count` and `size` are what the channel may keep after the next step. A limit of 0 is unlimited, and stays 0.
    count = channel.count - messages
    size = channel.total_bytes + limits.message_overhead * channel.count - STEP_BYTES
    while 0 < limits.max_msgs < count or 0 < limits.max_bytes < size:
        yield replace(
            limits,
            max_msgs=limits.max_msgs and max(limits.max_msgs, count),
            max_bytes=limits.max_bytes and max(limits.max_bytes, size),
        )
        count -= messages
        size -= STEP_BYTES
    yield limits


def _messages_per_step(channel: Channel) -> int:
    """Estimate from their average size how many of the channel's messages one entry may remove."""
    return min(STEP_BYTES * channel.count // max(channel.total_bytes, 1) + 1, STEP_MESSAGES)
