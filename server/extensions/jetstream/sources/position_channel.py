"""Finds the position of a source that ran below feature level 4, once, so that it can be stored with the channel.

A store from before 0.6.0 may have the position only in an internal channel. The data of its last message is a stream
sequence, and the reply field is the stream's name and creation time. The message before that may hold the whole
position. A last message without a reply field is a stream sequence that an operator has published, to replace a
position that has expired.
"""

import asyncio
import logging
from collections import deque
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Final

from server.broker.loading import read_loaded
from server.extensions.jetstream.client.api import JetStreamError, time_ns
from server.extensions.jetstream.client.reading import open_consumer, read_batches
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying.resume import CLOCK_SLACK_NS
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.copying.stream_view import is_mirrored_from, state_of, stored_message
from server.extensions.jetstream.records.mirror_pb2 import StoredMessage
from server.extensions.jetstream.records.position import SourcePosition, decode
from server.extensions.jetstream.records.status import BINDING_KEY
from server.extensions.port import BrokerPort
from server.protocol.subjects import POSITION_CHANNEL_PREFIX
from stan_common.shell import shell_quote
from store.machine.state import Channel

logger = logging.getLogger(__name__)

COMPARED: Final = 64
"""How many of a channel's newest messages are matched against the stream to reconstruct an expired position."""

_UNKNOWN: Final = "an earlier release may have copied part of the stream, but its position has expired"


class UnknownPositionError(JetStreamError):
    """The search for an expired position was inconclusive, so the operator must supply the sequence."""


def find(port: BrokerPort, name: str) -> Channel | None:
    return port.state.channels.get(POSITION_CHANNEL_PREFIX + name)


def _last_messages(port: BrokerPort, channel: Channel, count: int) -> list[StoredMessage]:
    sequences = range(max(channel.last_seq + 1 - count, channel.first_seq), channel.last_seq + 1)
    return [StoredMessage.FromString(data) for seq in sequences if (data := stored_message(port.store, channel, seq))]


async def read(shared: Shared, name: str, info: Info, search_error: str) -> SourcePosition | None:
    """Return the position that the internal channel holds for channel `name`, or None. Raises JetStreamError.

    `search_error` is the text of the source's previous error if that was an UnknownPositionError, and otherwise "".
    """
    port, stream, state = shared.port, info["config"]["name"], state_of(info)
    channel, target = find(port, name), port.state.channels.get(name)
    clock_lead_ns = max(time_ns(info["ts"]) - port.shell.wall_ns(), 0)  # never too high, which could skip messages
    copied_to = 0 if target is None else target.last_seq

    def after(seq: int) -> SourcePosition | None:
        return (
            SourcePosition(stream, passed=seq, highest=seq, newest_ns=state.last_ns, copied_to=copied_to)
            if seq
            else None
        )

    if channel is None or not channel.last_seq:
        if search_error:  # the search is expensive, and would have the same result
            raise UnknownPositionError(search_error)
        if not (target and copied_to and shared.has_deleted_channels) or BINDING_KEY in target.extension_state:
            return None
        return after(await _search(shared, target, stream, target.last_timestamp_ns + clock_lead_ns + CLOCK_SLACK_NS))
    if (stored := _last_messages(port, channel, 1)) and not stored[-1].reply:
        if not (answer := stored[-1].data.strip()[:32]).isdigit() or int(answer) > state.last:
            raise JetStreamError(f'channel "{channel.name}" ends with {answer!r}, allowed: 0 to {state.last}')
        return after(int(answer))
    return await _convert(shared, channel, info, channel.last_timestamp_ns + clock_lead_ns)


async def _convert(shared: Shared, channel: Channel, info: Info, written_ns: int) -> SourcePosition:
    """Return the position that is stored in the internal `channel`, last written at `written_ns`.

    If the channel has only a sequence, that is trusted if the stream appears unchanged. Otherwise messages
    newer than `written_ns` count as not copied, which relies on the clocks.
    """
    port, stream, state = shared.port, info["config"]["name"], state_of(info)
    target = port.state.channels.get(name := channel.name.removeprefix(POSITION_CHANNEL_PREFIX))
    copied_to = 0 if target is None else target.last_seq
    if (stored := _last_messages(port, channel, 2)) and not stored[0].reply:
        return decode(stored[0].data)
    if not stored:
        logger.warning(
            'The position of channel "%s" in stream "%s" was removed by limits under an earlier release: '
            "continuing with the messages that are newer than the last copy", name, stream,
        )  # fmt: skip
        highest = state.removed_to + state.holes + copied_to
        return SourcePosition(
            stream, passed=state.removed_to, highest=highest, newest_ns=written_ns, copied_to=copied_to
        )
    former, _, created = stored[-1].reply.decode().rpartition(" ")
    sequence = int(stored[-1].data)
    position = SourcePosition(former, passed=sequence, highest=sequence, newest_ns=written_ns, copied_to=copied_to)
    if former != stream or state.last < sequence:
        return position
    async with await open_consumer(shared.jetstream, stream, sequence) as consumer:
        first = (await consumer.read(prefetch=False))[:1] if consumer.pending else []
    is_same = created == info["created"] or state.created_ns <= written_ns
    for message in first:
        is_same = is_same or message.timestamp_ns < state.created_ns  # the stream was edited, not recreated
        if message.sequence == sequence and target and target.last_timestamp_ns <= channel.last_timestamp_ns:
            is_same = is_same and all(newest.data == message.payload for newest in _last_messages(port, target, 1))
    return replace(position, newest_ns=max(written_ns, state.last_ns)) if is_same else position


async def _search(shared: Shared, channel: Channel, stream: str, until_ns: int) -> int:
    """Return the stream sequence of the channel's last message, or 0 if it has no message of the stream.

    Only the messages that JetStream stored until `until_ns` can have been copied. Raises JetStreamError if in doubt.
    """
    port, matches, samples, recent = shared.port, list[int](), set[int](), deque[int](maxlen=COMPARED)
    tail = [hash(message.data) for message in reversed(_last_messages(port, channel, COMPARED))]
    is_own = partial(is_mirrored_from, port.store, channel, stream, needs_binding=False)
    async with aclosing(read_batches(shared.jetstream, stream)) as batches:
        async for messages in batches:
            for message in messages:
                if message.timestamp_ns <= until_ns and not await read_loaded(port.shell, partial(is_own, message)):
                    recent.appendleft(hash(message.payload))
                    if len(samples) < COMPARED or recent[0] in tail or message is messages[-1]:
                        samples.add(recent[0])
                    if tail and all(ours == theirs for ours, theirs in zip(tail, recent, strict=False)):
                        matches.append(message.sequence)
            if messages[-1].timestamp_ns > until_ns or len(matches) > 1:
                break
    if len(matches) == 1:
        logger.warning('Channel "%s" already has stream "%s" up to sequence %d', channel.name, stream, matches[0])
        return matches[0]
    if samples and (not tail or await _has_any(port, channel, samples.union(recent))):
        raise UnknownPositionError(
            f"{_UNKNOWN}. Publish the stream sequence of the last message that the channel has received, or 0 to copy "
            f"all: stan-pub {shell_quote(POSITION_CHANNEL_PREFIX + channel.name)} SEQUENCE"
        )
    return 0


async def _has_any(port: BrokerPort, channel: Channel, hashes: set[int]) -> bool:
    seq, last = 1, channel.last_seq
    while (seq := max(seq, channel.first_seq)) <= last:
        first, stored = await read_loaded(
            port.shell, partial(port.store.reads.read_messages, channel, seq, 1024, 65536)
        )
        if any(hash(StoredMessage.FromString(encoded).data) in hashes for encoded in stored):
            return True
        seq = first + len(stored)
        await asyncio.sleep(0)
    return False
