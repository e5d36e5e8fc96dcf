"""Finds the mirrored messages that JetStream has lost from the end of a stream, for example in a power failure."""

import logging
from copy import copy

from server.extensions.jetstream.client.api import JetStream
from server.extensions.jetstream.client.reading import StreamMessage, probe
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying.frames import stamp_of
from server.extensions.jetstream.copying.stream_view import find_boundary, state_of
from server.extensions.jetstream.records.mirror_pb2 import Remains
from store.entries.stream_offset import Offset

logger = logging.getLogger(__name__)


async def kept_to(jetstream: JetStream, info: Info, end: int, time_ns: int) -> int:
    """Return the stream sequence up to which the messages survive that were mirrored up to `end` by `time_ns`.

    It is below `end` if JetStream has lost the last ones, even if other publishers have reused their sequences.
    """
    stream, state = info["config"]["name"], state_of(info)

    def is_old(message: StreamMessage) -> bool:
        return message.timestamp_ns <= time_ns or stamp_of(message.headers).sequence is not None

    if (last := await probe(jetstream, stream, min(end, state.last))) is None or is_old(last):
        return min(end, state.last)
    return min(end, max((await find_boundary(jetstream, stream, state, is_old))[0][0], state.removed_to))


async def checked(jetstream: JetStream, info: Info, remains: Remains) -> Remains:
    """Return `remains`, a deleted channel's record of losses, plus mirrored messages that the stream has since lost."""
    result, offset = copy(remains), Offset(remains.offset)
    if remains.end and remains.stream == info["config"]["name"]:
        kept = await kept_to(jetstream, info, remains.end, remains.time_ns)
        result.end = 0
        if kept < remains.end and (kept or state_of(info).created_ns < remains.time_ns):
            logger.warning(
                'Stream "%s" has lost its messages %d to %d, which were from a deleted channel',
                remains.stream, kept + 1, remains.end,
            )  # fmt: skip
            result.lost += remains.end - kept

            # Messages before `start` had another offset. Their channel sequences are unknown, so they are only counted.
            first = max(offset.in_channel(kept + 1), remains.start, 1)
            last = offset.in_channel(remains.end)
            if first <= last:
                result.lost_ranges.extend((first, last))
    return result
