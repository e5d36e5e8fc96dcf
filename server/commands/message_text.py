"""Formats a message as the Go client prints it: in protobuf text format, on one line. Pure.

Every field, including the last, is followed by a space. Fields that have their default value are omitted.
"""

from typing import Final

from server.protocol.stan_pb2 import MsgProto

_ESCAPES: Final = {
    **{byte: f"\\{byte:03o}" for byte in range(256) if not 0x20 <= byte < 0x7F},
    ord("\n"): "\\n",
    ord("\r"): "\\r",
    ord("\t"): "\\t",
    ord('"'): '\\"',
    ord("\\"): "\\\\",
}
"""The escape sequence for each byte that needs one. All other bytes are printable ASCII."""


def message_text(message: MsgProto) -> str:
    """Format a message, for example as `sequence:1 subject:"foo" data:"bar" timestamp:1570000000000000000 `."""
    fields = (
        ("sequence", message.sequence),
        ("subject", _quoted(message.subject.encode())),
        ("reply", _quoted(message.reply.encode())),
        ("data", _quoted(message.data)),
        ("timestamp", message.timestamp),
        ("redelivered", "true" if message.redelivered else ""),
        ("redeliveryCount", message.redeliveryCount),
        ("CRC32", message.CRC32),
    )
    return "".join(f"{name}:{value} " for name, value in fields if value)


def _quoted(data: bytes) -> str:
    """Return `data` escaped and in double quotes, or an empty string if it is empty."""
    return f'"{data.decode("latin-1").translate(_ESCAPES)}"' if data else ""
