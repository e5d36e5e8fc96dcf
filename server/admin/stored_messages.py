"""Fetches stored messages in as many requests as needed, and formats them as text or JSON."""

import re
from base64 import b64decode, b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC
from typing import Final

from server.admin.connection_options import ClusterAddress
from server.admin.data_requests import send_request
from server.admin.output import clean, fail
from server.monitoring.endpoints.json_times import rfc3339
from server.protocol.data_requests import MessagePage, ReadMessages
from server.protocol.stan_pb2 import MsgProto

HEX_LINE_BYTES: Final = 16

_BINARY: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f\x7f-\x9f]")
"""Control characters that mark a payload as binary. ESC is not among them, because coloured log lines contain it."""


@dataclass(frozen=True, slots=True)
class Gap:
    """A range of unavailable messages. `damage` describes their corruption, or is empty if they were removed."""

    first: int
    last: int
    damage: str

    def __str__(self) -> str:
        which = f"message {self.first} is" if self.first == self.last else f"messages {self.first} to {self.last} are"
        return f"{which} {f'unreadable: {self.damage}' if self.damage else 'no longer stored'}"


def fetch(address: ClusterAddress, channel: str, *, count: int | None, **start: int) -> Iterator[MsgProto | Gap]:
    """Yield at most `count` messages, and the gaps between them, up to the current end of the channel.

    `start` holds the `first`, `since` or `last` field of the `read.messages` request.
    """
    expected = start.get("first", 0)
    while True:
        reply = send_request(address, ReadMessages.model_validate({"channel": channel, "count": count} | start))
        first, next_sequence = reply.first, reply.next
        if 0 < expected < first:
            yield Gap(expected, first - 1, "")
        if reply.damage is not None:
            yield Gap(first, next_sequence - 1, reply.damage)
        for message in _complete_messages(address, channel, reply):
            yield MsgProto.FromString(message)
        if count is not None:
            count -= len(reply.messages)
        if next_sequence > reply.end or count == 0:
            return
        expected, start = next_sequence, {"first": next_sequence, "to": reply.end}


def _complete_messages(address: ClusterAddress, channel: str, reply: MessagePage) -> list[bytes]:
    """Return the serialised messages in a reply. If it holds only part of a large message, fetch the remainder."""
    messages = [b64decode(one) for one in reply.messages]
    while messages and len(messages[0]) < reply.size:
        sequence = reply.first
        more = send_request(address, ReadMessages(channel=channel, first=sequence, count=1, offset=len(messages[0])))
        if more.first != sequence or not more.messages:
            fail(f"message {sequence} was removed from the channel while it was being read")
        messages[0] += b64decode(more.messages[0])
    return messages


def document(message: MsgProto) -> dict[str, object]:
    """Convert a message to a JSON object, whose `encoding` field tells whether `data` is text or base64."""
    try:
        data, encoding = message.data.decode(), "text"
    except UnicodeDecodeError:
        data, encoding = b64encode(message.data).decode(), "base64"
    return {
        "sequence": message.sequence,
        "time": time_text(message),
        "size": len(message.data),
        "reply": message.reply,
        "encoding": encoding,
        "data": data,
    }


def time_text(message: MsgProto) -> str:
    """Return the message's timestamp in RFC 3339 format, in UTC."""
    return rfc3339(message.timestamp, UTC)


def line_text(data: bytes, *, as_hex: bool) -> str:
    """Format a payload on one line: as escaped text, or in hexadecimal if it is binary or `as_hex` is set."""
    text = None if as_hex else _readable(data)
    return data.hex(" ") if text is None else clean(text)


def full_text(data: bytes, *, as_hex: bool) -> str:
    """Format a payload on several lines: as escaped text, or as a hex dump if it is binary or `as_hex` is set."""
    text = None if as_hex else _readable(data)
    if text is not None:
        return "\n".join(map(clean, text.split("\n")))
    lines = []
    for begin in range(0, len(data), HEX_LINE_BYTES):
        part = data[begin : begin + HEX_LINE_BYTES]
        visible = "".join(chr(byte) if 0x20 <= byte < 0x7F else "." for byte in part)
        lines.append(f"{begin:08x}  {part.hex(' '):<{3 * HEX_LINE_BYTES - 1}}  {visible}")
    return "\n".join(lines)


def _readable(data: bytes) -> str | None:
    """Return the payload as text, or None if it is binary."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return None if _BINARY.search(text) else text
