"""Parses runs of equally long NATS messages (frames) in bulk, without a Python call per frame. Pure.

The frames of a run, such as consecutive publishes or acks from one client, differ in only one or two fields.
"""

from functools import lru_cache
from struct import Struct
from typing import Final

from store.entries.message import varint

RUN_MIN: Final = 8
"""Minimum number of consecutive NATS messages of the same layout that are parsed in bulk. Fewer are parsed just as fast
one by one."""

RUN_MAX: Final = 1024
"""Maximum number of consecutive NATS messages that are parsed in bulk. It limits the wasted work when their layouts
turn out to differ."""


def plausible_run(data: bytes, pos: int, step: int, lead: bytes, max_frames: int) -> int:
    """Estimate how many NATS messages (frames) of `step` bytes that begin with `lead` follow `pos`.

    Return 0 if there are too few to parse in bulk.

    The first frame and the frame after the run are known to begin with `lead`. The frames in between are only sampled,
    so the caller must verify them.
    """
    run = RUN_MIN
    if run > max_frames or not data.startswith(lead, pos) or not data.startswith(lead, pos + run * step):
        return 0
    while 2 * run <= max_frames and 2 * run <= RUN_MAX and data.startswith(lead, pos + 2 * run * step):
        run *= 2
    return run


def columns(
    data: bytes, begin: int, run: int, first_bytes: int, fixed: bytes, second_bytes: int, rest: bytes
) -> tuple[tuple[bytes, ...], tuple[bytes, ...]] | None:
    """Extract the two variable fields of `run` consecutive NATS messages (frames), as one tuple per field.

    Each frame consists of the first field, `fixed`, the second field and `rest`. Returns None if the constant bytes of
    any frame differ.
    """
    layout = _layout(first_bytes, len(fixed), second_bytes, len(rest))
    frames = layout.iter_unpack(memoryview(data)[begin : begin + run * layout.size])
    firsts, fixeds, seconds, rests = zip(*frames, strict=True)
    return (firsts, seconds) if fixeds.count(fixed) == run == rests.count(rest) else None


_SMALL: Final = [varint(i) for i in range(16384)]
_LOW: Final = [bytes((i & 127 | 128, i >> 7 | 128)) for i in range(16384)]
"""Lookup table: the first two varint bytes of a number of 16384 or more, indexed by the number's low 14 bits."""


def consecutive_acks(data: bytes, pos: int, lead: bytes, size: int, first: int, limit: int) -> int:
    """Count the NATS messages (frames) from `pos` on that ack consecutive sequences, starting with `first`.

    A frame consists of `lead`, a varint of `size` bytes and CRLF. Each run is checked with one comparison against the
    expected bytes. Only sequences below `limit` are counted, and at least one complete frame is left for the caller.
    """
    frame_bytes = len(lead) + size + 2
    frames = (len(data) - pos) // frame_bytes - 1
    taken = 0
    while run := plausible_run(
        data, pos, frame_bytes, lead, min(limit - first, 16384 - (first & 16383), frames - taken)
    ):
        at = first & 16383
        low, high = (_LOW, varint(first >> 14)) if first >= 16384 else (_SMALL, b"")
        end = high + b"\r\n"
        if not data.startswith(lead + (end + lead).join(low[at : at + run]) + end, pos):
            break
        taken += run
        first += run
        pos += run * frame_bytes
    return taken


@lru_cache(1024)
def _layout(*sizes: int) -> Struct:
    return Struct("".join(f"{size}s" for size in sizes))
