"""Advances a source past the messages that its channel already has, once, after an incomplete store was salvaged.

Such a channel can be ahead of its position (O982). Stored messages do not record their origin, so the stream's next
messages are matched with the channel's by payload, in order. Clients' messages may lie between them. The search ends at
the first stream message without a copy, so in doubt a message is copied again.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from functools import partial
from typing import Final

from server.broker.loading import read_loaded
from server.extensions.jetstream.mirror_pb2 import StoredMessage
from server.extensions.jetstream.position import SourcePosition, Step
from server.extensions.jetstream.reading import StreamMessage
from server.extensions.jetstream.resume import CLOCK_SLACK_NS
from server.extensions.port import BrokerPort
from store.machine.copying import salvaged_to
from store.machine.state import Channel

OLDEST_MAX: Final = 65536
"""How many of the channel's oldest messages are searched for the first copy, if limits have removed earlier ones."""


async def pass_copies(
    port: BrokerPort,
    channel: Channel,
    start: Step,
    batches: AsyncIterator[list[StreamMessage]],
    take: Callable[[SourcePosition, list[StreamMessage]], Step],
) -> SourcePosition:
    """Return the position after the last message that the channel has. `batches` is the stream after `start`."""
    found = position = start.position
    # The copy of a message that the stream has removed must not be mistaken for a later one with the same payload.
    first = found.copied_to + 1 + sum(last + 1 - first for first, last in start.removed)
    seqs = range(max(first, channel.first_seq), salvaged_to(channel) + 1)
    unseen = seqs.start - found.copied_to - 1
    oldest = {hash(one.data) async for one in _stored(port, channel, seqs[: OLDEST_MAX if unseen else 0])}
    stored = _stored(port, channel, seqs)
    async for messages in batches:
        for message in messages:
            step = await read_loaded(port.shell, partial(take, position, [message]))
            position = step.position
            if not step.payloads:
                continue
            if unseen and hash(message.payload) not in oldest:
                unseen -= 1
            elif seq := await _find_copy(stored, message):
                found, unseen = replace(position, copied_to=seq), 0
            else:
                return found
    return found


async def _find_copy(stored: AsyncIterator[StoredMessage], message: StreamMessage) -> int:
    """Consume `stored` up to the copy of `message`, which cannot be older than it. Return its sequence, or 0."""
    async for one in stored:
        if one.data == message.payload and not one.reply and message.timestamp_ns <= one.timestamp + CLOCK_SLACK_NS:
            return one.sequence
    return 0


async def _stored(port: BrokerPort, channel: Channel, seqs: range) -> AsyncIterator[StoredMessage]:
    seq = seqs.start
    while (seq := max(seq, channel.first_seq)) < seqs.stop:
        first, messages = await read_loaded(port.shell, partial(port.store.read_messages, channel, seq, 1024, 65536))
        for encoded in messages[: max(seqs.stop - first, 0)]:
            yield StoredMessage.FromString(encoded)
        seq = max(first + len(messages), seq + 1)
        await asyncio.sleep(0)
