"""Builds the NATS frames that publish a channel's messages to its mirror stream. Pure.

Every frame states the stream's expected last sequence. JetStream therefore stores each message once and at the right
sequence, and rejects duplicates from any sender.
"""

from collections.abc import Sequence
from typing import Final

from server.nats.lines import hpub_head
from server.protocol.stan_pb2 import MsgProto

SEQUENCE_HEADER: Final = b"Stan-Sequence: "
"""The header that carries the message's sequence in the channel, which equals its sequence in the stream."""

TIMESTAMP_HEADER: Final = b"Stan-Timestamp: "
"""The header that carries the message's timestamp in the channel, in Unix nanoseconds.

It directly follows SEQUENCE_HEADER.
"""


def payload_size(frame: bytes) -> int:
    """Return the size of the frame's headers and data, which NATS compares with `max_payload`."""
    return len(frame) - frame.index(b"\r\n") - 4


def frames(subject: bytes, reply: bytes, stream: bytes, first: int, messages: Sequence[bytes]) -> list[bytes]:
    """Return one HPUB frame for each of `messages`, which are consecutive stored messages from sequence `first`."""
    result = []
    start = hpub_head(subject, reply)
    fixed = b"NATS/1.0\r\nNats-Expected-Stream: %b\r\nNats-Expected-Last-Sequence: " % stream
    for seq, message in enumerate(messages, first):
        proto = MsgProto.FromString(message)
        reply_header = b"Stan-Reply: %b\r\n" % proto.reply.encode() if proto.reply else b""
        headers = b"%b%d\r\n%b%d\r\n%b%d\r\n%b\r\n" % (
            fixed, seq - 1, SEQUENCE_HEADER, seq, TIMESTAMP_HEADER, proto.timestamp, reply_header,
        )  # fmt: skip
        size = len(headers)
        result.append(b"%b%d %d\r\n%b%b\r\n" % (start, size, size + len(proto.data), headers, proto.data))
    return result


def lost_frames(subject: bytes, reply: bytes, stream: bytes, first: int, count: int) -> list[bytes]:
    """Return `count` empty placeholder frames, marked `Stan-Lost`, that keep the stream's sequences aligned.

    They stand in for messages that were removed by limits or lost to corruption before they were mirrored.
    """
    result = []
    for seq in range(first, first + count):
        headers = (
            b"NATS/1.0\r\nNats-Expected-Stream: %b\r\nNats-Expected-Last-Sequence: %d\r\n"
            b"%b%d\r\nStan-Lost: true\r\n\r\n" % (stream, seq - 1, SEQUENCE_HEADER, seq)
        )
        result.append(b"%b%d %d\r\n%b\r\n" % (hpub_head(subject, reply), len(headers), len(headers), headers))
    return result
