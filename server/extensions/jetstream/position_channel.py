"""Keeps a source's position in an internal channel, as releases 0.2.0 and 0.3.0 do, until feature level 4 is in effect.

Those releases read and write only the channel's last message: its data is a stream sequence, and its reply field is the
stream's name and creation time. This release puts the whole position into the message before it.
"""

from typing import Final

from server.extensions.jetstream.position import Position, decode
from server.extensions.port import BrokerPort
from server.protocol.stan_pb2 import MsgProto
from store.entries.operations import Expire
from store.machine.state import Channel

POSITION_CHANNEL_PREFIX: Final = "_STAN.source."
"""Name prefix of the internal channels. The name of the source's channel follows it."""


def find(port: BrokerPort, name: str) -> Channel | None:
    """Return the position channel of the channel `name`, if it exists."""
    return port.store.state.channels.get(POSITION_CHANNEL_PREFIX + name)


def read(port: BrokerPort, channel: Channel, stream: str, clock_lead_ns: int) -> Position | None:
    """Return the position in a position channel, or None if it has none. `stream` is the configured stream.

    An earlier release stored no JetStream timestamp, so the time of its last write stands in for it. `clock_lead_ns` is
    how far JetStream's clock is ahead of this server's.
    """
    target = port.store.state.channels.get(channel.name.removeprefix(POSITION_CHANNEL_PREFIX))
    stored: list[MsgProto] = []
    for seq in range(max(channel.last_seq - 1, channel.first_seq), channel.last_seq + 1):
        stored += map(MsgProto.FromString, port.store.read_messages(channel, seq, 1, 1)[1])
    if stored and not stored[0].reply:
        return decode(stored[0].data)
    if stored:
        stream, sequence = stored[-1].reply.rpartition(" ")[0], int(stored[-1].data)
    elif target is not None:  # max_age has removed the position, but the source had copied this many messages
        sequence = target.last_seq
    else:
        return None
    return Position(stream, passed=sequence, highest=sequence, newest_ns=channel.last_timestamp_ns + clock_lead_ns)


def check(port: BrokerPort, name: str) -> None:
    """Raise RequestError if `append` would refuse a position."""
    port.check_append(POSITION_CHANNEL_PREFIX + name, "", b"")


def append(port: BrokerPort, name: str, position: Position, created: str) -> Expire:
    """Append a position, and return the operation that removes the earlier ones. `created` is JetStream's text."""
    channel_id, first = port.append(POSITION_CHANNEL_PREFIX + name, "", position.encode())
    port.append(POSITION_CHANNEL_PREFIX + name, f"{position.stream} {created}", b"%d" % position.passed)
    return Expire(channel_id, first)
