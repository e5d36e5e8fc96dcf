"""Keeps a source's position in an internal channel, as releases 0.2.0 and 0.3.0 do, until feature level 4 is in effect.

Those releases read and write only the channel's last message: its data is a stream sequence, and its reply field is the
stream's name and creation time. This release puts the whole position into the message before it.
"""

import logging
from dataclasses import replace
from typing import Final

from server.extensions.jetstream.api import JetStream, stream_info, time_ns
from server.extensions.jetstream.position import Position, decode
from server.extensions.jetstream.reading import open_consumer
from server.extensions.jetstream.stream_search import state_of
from server.extensions.port import BrokerPort
from server.protocol.stan_pb2 import MsgProto
from store.entries.operations import Expire
from store.machine.state import Channel

logger = logging.getLogger(__name__)

POSITION_CHANNEL_PREFIX: Final = "_STAN.source."
"""Name prefix of the internal channels. The name of the source's channel follows it."""


def find(port: BrokerPort, name: str) -> Channel | None:
    """Return the position channel of the channel `name`, if it exists."""
    return port.store.state.channels.get(POSITION_CHANNEL_PREFIX + name)


def _last_messages(port: BrokerPort, channel: Channel, count: int) -> list[MsgProto]:
    sequences = range(max(channel.last_seq + 1 - count, channel.first_seq), channel.last_seq + 1)
    return [MsgProto.FromString(one) for seq in sequences for one in port.store.read_messages(channel, seq, 1, 1)[1]]


async def read(port: BrokerPort, jetstream: JetStream, name: str, stream: str) -> Position | None:
    """Return the position of the channel `name`, whose source is `stream`, or None. Raises JetStreamError.

    An earlier release stored no JetStream timestamp. Its sequence is trusted if the stream appears unchanged. Otherwise
    the time of its last write is used as the timestamp, which depends on the clocks.
    """
    channel, target = find(port, name), port.store.state.channels.get(name)
    if channel is None:
        return None
    stored = _last_messages(port, channel, 2)
    if stored and not stored[0].reply:
        return decode(stored[0].data)
    info = await stream_info(jetstream, stream)
    clock_lead_ns = max(time_ns(info["ts"]) - port.shell.wall_ns(), 0)  # never too high, which could skip messages
    state, written_ns = state_of(info), channel.last_timestamp_ns + clock_lead_ns
    copied_to = 0 if target is None else target.last_seq
    if not stored:
        logger.warning(
            'The position of channel "%s" in stream "%s" was removed by limits under an earlier release: '
            "continuing with the messages that are newer than the last copy", name, stream,
        )  # fmt: skip
        highest = state.removed_to + state.holes + copied_to
        return Position(stream, passed=state.removed_to, highest=highest, newest_ns=written_ns, copied_to=copied_to)
    (former, _, created), sequence = stored[-1].reply.rpartition(" "), int(stored[-1].data)
    position = Position(former, passed=sequence, highest=sequence, newest_ns=written_ns, copied_to=copied_to)
    if former != stream or state.last < sequence:
        return position
    async with open_consumer(jetstream, stream, sequence) as consumer:
        first = (await consumer.read(prefetch=False))[:1] if consumer.pending else []
    is_same = created == info["created"] or state.created_ns <= written_ns
    for message in first:
        is_same = is_same or message.timestamp_ns < state.created_ns  # the stream was edited, not recreated
        if message.sequence == sequence and target and target.last_timestamp_ns <= channel.last_timestamp_ns:
            is_same = is_same and all(one.data == message.payload for one in _last_messages(port, target, 1))
    return replace(position, newest_ns=max(written_ns, state.last_ns)) if is_same else position


def check(port: BrokerPort, name: str) -> None:
    """Raise RequestError if `append` would refuse a position."""
    port.check_append(POSITION_CHANNEL_PREFIX + name, "", b"")


def append(port: BrokerPort, name: str, position: Position, created: str) -> Expire:
    """Append a position, and return the operation that removes the earlier ones. `created` is JetStream's text."""
    channel_id, first = port.append(POSITION_CHANNEL_PREFIX + name, "", position.encode())
    port.append(POSITION_CHANNEL_PREFIX + name, f"{position.stream} {created}", b"%d" % position.passed)
    return Expire(channel_id, first)
