"""Encodes the settings of a work queue for the next leader, whose configuration may be out of date (B478). Pure."""

import json
import math
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

from server.config.channel_limits import EffectiveLimits
from store.machine.state import Channel

SETTINGS_KEY: Final = "queue.settings"
"""The extension state key of a JSON array with the `_FIELDS` of a work queue. Later releases may append to it."""

_REMOVING: Final = ("max_msgs", "max_bytes", "max_age_ns", "max_inactivity_ns")
_FIELDS: Final = (
    *_REMOVING, "remove_acked", "min_age_ns", "refuse_when_full", "single_active", "max_deliveries", "dead_letters",
    "keep_for",
)  # fmt: skip


@lru_cache
def encode(limits: EffectiveLimits) -> bytes:
    if not limits.is_work_queue:
        return b""
    return json.dumps([getattr(limits, name) for name in _FIELDS], ensure_ascii=False).encode()


def recorded_fields(channel: Channel) -> dict[str, Any]:
    return dict(zip(_FIELDS, json.loads(channel.extension_state.get(SETTINGS_KEY, b"[]")), strict=False))


def earlier_settings(channel: Channel, configured: EffectiveLimits, *, is_clustered: bool) -> EffectiveLimits | None:
    """Return what the log says about the settings of a channel that may be a work queue, or else None."""
    fields = recorded_fields(channel)
    if fields:
        return replace(configured, **fields | {"keep_for": tuple(fields["keep_for"])})
    # Release 0.7.0 records nothing, nor does a cluster below feature level 4. `refuse_when_full` then looks unlimited.
    stored, ages = channel.limits, channel.limits.by_leader
    if not (is_clustered and ages) or stored.max_msgs or stored.max_bytes or ages.max_age_ns or ages.max_inactivity_ns:
        return None
    return replace(configured, max_msgs=0, max_bytes=0, max_age_ns=0, max_inactivity_ns=0)


def protects(new: EffectiveLimits, old: EffectiveLimits) -> bool:
    """Return whether `new` keeps every unfinished job that `old` keeps, and their order."""
    is_as_large = all((getattr(new, name) or math.inf) >= (getattr(old, name) or math.inf) for name in _REMOVING)
    return (
        (new.refuse_when_full or (new.remove_acked >= old.remove_acked and is_as_large and not old.refuse_when_full))
        and set(new.keep_for) >= set(old.keep_for)
        and new.single_active >= old.single_active
        and _dropped_after(new) >= _dropped_after(old)
    )


def _dropped_after(limits: EffectiveLimits) -> float:
    return math.inf if limits.dead_letters else limits.max_deliveries or math.inf
