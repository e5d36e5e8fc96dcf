"""Encodes and decodes the messages with which partitioned servers check that no channel is served twice. Pure.

The format is that of the original server.

A request is a `Control` message with the sender's server ID and channels. Each channel name is preceded by its length
as two little-endian bytes. A long list is split over several requests. The reply contains the responder's server ID
and, if there is one, a channel that both servers have.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from google.protobuf.message import DecodeError

from server.errors import PartitioningError
from server.protocol.control_pb2 import Control

PREFIX: Final = "_STAN.part"
"""The prefix of the subject on which the channel lists are exchanged. The cluster ID follows it (O467)."""

WHOLE: Final = Control.WHOLE
CONFIGURED: Final = Control.CONFIGURED
MOVED: Final = Control.MOVED
"""Marks a request that lists only the channels that have moved to the sender's cluster group.

Cluster groups with ownership epochs send these apart from their CONFIGURED channels, and ignore such requests, because
the epochs decide who owns a moved channel. All other servers send one WHOLE list and check every request.
"""

_LENGTH_BYTES: Final = 2

_FIELD_HEAD_BYTES: Final = 6
"""Maximum size of the protobuf tag and length that precede the channel list."""


def requests(server_id: str, channels: Iterable[str], max_payload: int, part: Control.Part = WHOLE) -> Iterator[bytes]:
    """Yield messages of at most `max_payload` bytes that together list all `channels`.

    Raises PartitioningError if a single name does not fit in a message (O468).
    """
    capacity = max_payload - _FIELD_HEAD_BYTES - len(_encoded(server_id, b"", part))
    data = b""
    for channel in channels:
        name = channel.encode()
        item = len(name).to_bytes(_LENGTH_BYTES, "little") + name
        if len(item) > capacity:
            raise PartitioningError("message payload too small to send channels list")
        if len(data) + len(item) > capacity:
            yield _encoded(server_id, data, part)
            data = b""
        data += item
    yield _encoded(server_id, data, part)


def answer(server_id: str, common: str | None) -> bytes:
    """Encode the reply to another server's channel list. `common` is a channel that both servers claim, or None."""
    return _encoded(server_id, (common or "").encode())


def decode(payload: bytes) -> tuple[str, bytes]:
    """Return the sender's ID, and its encoded channel list or conflicting channel. Raises ValueError (O470)."""
    try:
        message = Control.FromString(payload)
    except DecodeError as error:
        raise ValueError(str(error)) from error
    if message.kind != Control.PARTITIONING:
        raise ValueError(f"unexpected message type {message.kind}, expected {Control.PARTITIONING}")
    return message.server_id, message.data


def part_of(payload: bytes) -> Control.Part:
    """Return which of its sender's channels a valid request lists: all (WHOLE), the CONFIGURED or the MOVED ones."""
    return Control.FromString(payload).part


def decode_channels(data: bytes) -> list[str]:
    """Return the channel names in a request's data. Raises ValueError if it is truncated or not valid UTF-8."""
    channels: list[str] = []
    start = 0
    while start < len(data):
        name_start = start + _LENGTH_BYTES
        end = name_start + int.from_bytes(data[start:name_start], "little")
        if end > len(data) or name_start > len(data):
            raise ValueError(f"channel list is truncated: position={start} size={len(data)}")
        channels.append(data[name_start:end].decode())
        start = end
    return channels


def _encoded(server_id: str, data: bytes, part: Control.Part = WHOLE) -> bytes:
    return Control(kind=Control.PARTITIONING, server_id=server_id, data=data, part=part).SerializeToString()
