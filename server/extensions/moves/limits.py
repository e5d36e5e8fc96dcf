"""Decides whether the recipient's limits would remove messages that the donor would keep. Pure.

The recipient checks when a move begins. The channel may grow meanwhile, so the donor checks again before committing.
"""

from server.config.units import SECOND_NS, format_duration
from server.extensions.moves import moves_pb2 as pb
from server.extensions.moves.protocol import MoveId


def limit_error(move: MoveId, stored: pb.Stored, limits: pb.Limits, removed_ns: int = 0) -> str:
    """Return the error with which the move must be refused, or "".

    `removed_ns` is the timestamp of the newest message that the recipient has removed but the donor has, or 0.
    """
    if excess := _exceeded_limit(stored, limits):
        return (
            f'group "{move.recipient}" would remove messages of "{move.channel}": its {excess}.'
            " Raise that limit, or remove the messages first with `stan-admin channels purge`"
        )
    if removed_ns and not 0 < stored.max_age_ns <= limits.now_ns - removed_ns:
        return (
            f'group "{move.recipient}" removed messages from its copy of "{move.channel}" before its limits were'
            " raised: move the channel again"
        )
    return ""


def _exceeded_limit(stored: pb.Stored, limits: pb.Limits) -> str:
    """Describe the limit that would remove messages, and the channel's value. Return "" if there is none."""
    size, age_ns = stored.size + limits.message_overhead * stored.count, limits.now_ns - stored.oldest_ns
    if 0 < limits.max_msgs < stored.count:
        return f"max_msgs is {limits.max_msgs}, and the channel has {stored.count} messages"
    if 0 < limits.max_bytes < size and stored.count > 1:  # this limit never removes the newest message
        return f"max_bytes is {limits.max_bytes}, and the channel has {size} bytes"
    # A message that has also outlived the donor's max_age is about to be removed there anyway.
    is_stricter = not stored.max_age_ns or limits.max_age_ns < stored.max_age_ns
    if stored.oldest_ns and is_stricter and 0 < limits.max_age_ns < age_ns:
        age = format_duration(-(-age_ns // SECOND_NS) * SECOND_NS)
        return f"max_age is {format_duration(limits.max_age_ns)}, and the oldest message is {age} old"
    return ""
