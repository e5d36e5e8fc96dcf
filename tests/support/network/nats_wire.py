"""Encodes and parses the NATS protocol for the tests' fakes. It shares no code with the server's own parser."""

import functools
import re
from collections.abc import Callable
from typing import Final, NamedTuple

NO_RESPONDERS: Final = b"NATS/1.0 503\r\n\r\n"


class Frame(NamedTuple):
    """A message that the server sent."""

    subject: str
    reply: str
    payload: bytes


def split(data: bytes) -> tuple[list[tuple[bytes, bytes | None]], bytes]:
    """Return the complete protocol lines, each with its payload if it has one, and the incomplete rest."""
    found: list[tuple[bytes, bytes | None]] = []
    position = 0
    while (end := data.find(b"\r\n", position)) >= 0:
        line, payload = data[position:end], None
        if line.startswith((b"PUB ", b"HPUB ", b"MSG ", b"HMSG ")):
            begin, end = end + 2, end + 2 + int(line.rpartition(b" ")[2])
            if end + 2 > len(data):
                break
            assert data[end : end + 2] == b"\r\n", (line, data[end : end + 20])
            payload = data[begin:end]
        found.append((line, payload))
        position = end + 2
    return found, data[position:]


def parse_frames(data: bytes) -> list[Frame]:
    """Parse output that consists of complete PUB frames."""
    lines, rest = split(data)
    assert not rest, rest[:100]
    frames = []
    for line, payload in lines:
        verb, subject, *reply, _ = line.decode().split(" ")
        assert verb == "PUB", line
        frames.append(Frame(subject, reply[0] if reply else "", payload))
    return frames


def encode_message(subject: str, sid: int, reply: str, payload: bytes, *, is_header: bool = False) -> bytes:
    """Frame a message for a subscriber. With `is_header`, the payload is a header block and there is no body."""
    line = f"{subject} {sid} {reply}" if reply else f"{subject} {sid}"
    line = f"HMSG {line} {len(payload)}" if is_header else f"MSG {line}"
    return b"%b %d\r\n%b\r\n" % (line.encode(), len(payload), payload)


@functools.lru_cache(maxsize=1024)
def wildcard(pattern: str) -> Callable[[str], object] | None:
    """Return a function that matches subjects against `pattern`, or None if it has no wildcard."""
    if "*" not in pattern and not pattern.endswith(">"):
        return None
    return re.compile(re.escape(pattern).replace(r"\*", "[^.]+").replace(">", ".+")).fullmatch
