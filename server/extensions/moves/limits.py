"""Decides whether the recipient's limits would remove messages that an offered channel holds. Pure."""

from server.config.channel_limits import EffectiveLimits
from server.config.units import SECOND_NS, format_duration
from server.extensions.moves import moves_pb2 as pb


def exceeded_limit(stored: pb.Stored, limits: EffectiveLimits, message_overhead: int, now_ns: int) -> str:
    """Describe the limit that would remove messages, and the channel's value. Return "" if there is none."""
    size, age_ns = stored.size + message_overhead * stored.count, now_ns - stored.oldest_ns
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
