"""Builds the log warnings about channel limits. Pure.

One warning reports that a channel is dropping messages to stay within its limits. It is logged once per channel while
the process runs (O215). The others report that a new leader's limits remove messages (O508), or differ from the
previous leader's.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from server.config.units import format_duration, friendly_bytes
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from store.entries.operations import NO_LIMITS, Limits
from store.machine.state import Channel


@dataclass(slots=True)
class LimitWarnings:
    """Decides when to warn that `max_msgs` or `max_bytes` drops a channel's messages. Expiry causes no warning."""

    _warned: set[int] = field(default_factory=set)

    def forget(self, channel_id: int) -> None:
        self._warned.discard(channel_id)

    def appended(self, channel: Channel) -> str | None:
        """Return the warning for an append that has dropped messages, or None if the channel has had one."""
        channel_id = channel.channel_id
        if channel_id in self._warned:
            return None
        self._warned.add(channel_id)
        if channel.name.startswith(INTERNAL_CHANNEL_PREFIX):
            return None  # internal channels are meant to keep only a few messages

        limits = channel.limits
        allowed_bytes = friendly_bytes(limits.max_bytes) if limits.max_bytes else "unlimited"
        return (
            f'Reached limits for store "{channel.name}"'
            f" (msgs={channel.count}/{limits.max_msgs or 'unlimited'}"
            f" bytes={friendly_bytes(channel.counted_bytes)}/{allowed_bytes}),"
            " dropping old messages to make room for new ones"
        )


def limits_exceeded(channel: Channel, limits: Limits) -> str | None:
    """Return a warning if changing the channel's limits to `limits` removes messages, otherwise None."""
    size = channel.total_bytes + limits.message_overhead * channel.count
    is_exceeded = 0 < limits.max_msgs < channel.count or 0 < limits.max_bytes < size
    # The newest message is always kept, even if it alone exceeds `max_bytes` (B326).
    if not is_exceeded or channel.count == 1 or channel.name.startswith(INTERNAL_CHANNEL_PREFIX):
        return None
    return (
        f'Removing the oldest messages of channel "{channel.name}", which exceeds the configured limits'
        f" (msgs={channel.count}/{limits.max_msgs or 'unlimited'} bytes={size}/{limits.max_bytes or 'unlimited'})"
    )


def limits_replaced(channels: Sequence[tuple[Channel, Limits]]) -> str | None:
    """Return a warning if a new leader's limits differ from those stored for `channels`, otherwise None.

    Such a difference can remove messages unintentionally. There is no warning if only the per-message overhead differs,
    or if the channels were imported and have no stored limits yet.
    """
    replaced: list[tuple[Channel, list[str]]] = []
    for channel, limits in channels:
        is_imported = limits.message_overhead and channel.limits == NO_LIMITS
        if is_imported:
            continue
        differences = _differences(channel.limits, limits)
        if differences:
            replaced.append((channel, differences))
    if not replaced:
        return None

    channel, differences = replaced[0]
    return (
        "this node's limits differ from the previous leader's; check that its configuration is up to date:"
        f' channels={len(replaced)}, "{channel.name}" has {", ".join(differences)}'
    )


def _differences(before: Limits, limits: Limits) -> list[str]:
    old = _values(before)
    new = _values(limits)
    changed = [name for name in old if name in new and new[name] != old[name]]
    return [f"{name}={new[name]} instead of {old[name]}" for name in changed]


def _values(limits: Limits) -> dict[str, str]:
    """Return the limits as text, by their names in the configuration."""
    values = {"max_msgs": f"{limits.max_msgs}", "max_bytes": f"{limits.max_bytes}"}
    if (by_leader := limits.by_leader) is not None:
        values["max_subs"] = f"{by_leader.max_subs}"
        values["max_age"] = format_duration(by_leader.max_age_ns)
        values["max_inactivity"] = format_duration(by_leader.max_inactivity_ns)
    return values
