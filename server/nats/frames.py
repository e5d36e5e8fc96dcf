"""The loop that puts messages into NATS frames. `_frames.c` implements the same function. Pure."""

from typing import Final

_SIZES: Final = [b"%d\r\n" % size for size in range(4096)]


def join_frames(heads: list[bytes], messages: list[bytes], /) -> bytes:
    """Return the frames that publish each message with its own head, a result of `lines.pub_head`.

    Raises ValueError if the lists differ in length.
    """
    if len(heads) != len(messages):
        raise ValueError("there must be one head for each message")
    parts = [b"\r\n"] * (4 * len(messages))
    parts[0::4] = heads
    parts[1::4] = [_SIZES[size] if size < 4096 else b"%d\r\n" % size for size in map(len, messages)]
    parts[2::4] = messages
    return b"".join(parts)
