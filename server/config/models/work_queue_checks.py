"""Rejects work queue settings that contradict other limits or can have no effect (O891). Pure.

The effective limits of the global section and of each entry are checked. Overlapping wildcards can still combine into
such limits for a single channel, which the broker handles safely.
"""

import json
import re
from collections.abc import Iterator, Sequence
from typing import Final

from server.config.models.channel_limits import ChannelLimits, EffectiveLimits, overlap
from server.config.models.model import StoreLimits
from server.config.units import format_duration, is_utf8, quote
from server.errors import OptionError

KEEP_FOR_MAX_BYTES: Final = 512
"""The most bytes of `keep_for` as JSON. A work queue's settings must fit into one value of its extension state."""


def check_work_queues(limits: StoreLimits) -> None:
    """Raise OptionError for the first contradiction, from the global section to the narrowest entry."""
    rules = limits.rules()
    entries = {name: rules.limits_of_entry(name) for name in rules.entries()}
    everywhere = (rules.global_limits, *entries.values())
    can_fill = any(one.refuse_when_full and _is_bounded(one) for one in everywhere)
    for setting, problem in _problems(limits, everywhere, can_fill=can_fill):
        raise OptionError(f"invalid limits in store_limits: {problem}", option=setting)
    for name, effective in entries.items():
        own, covered = limits.channels[name], [effective]
        if (own.min_age_ns and not effective.remove_acked) or (own.keep_for and not effective.is_work_queue):
            shared = (overlap(name, other) for other, theirs in entries.items() if theirs.is_work_queue)
            covered += (entries.get(pattern) or rules.limits_of(pattern) for pattern in shared if pattern)
        for _, problem in _problems(own, covered, can_fill=_is_bounded(effective)):
            raise OptionError(f"invalid limits for channel {quote(name)}: {problem}", option="store_limits.channels")


def keep_for_warnings(limits: StoreLimits) -> Iterator[str]:
    """Yield a warning for each name in `keep_for` that is probably a mistake, although a durable may have it."""
    sections = {f"for channel {quote(name)}": own.keep_for for name, own in limits.channels.items()}
    for place, names in {"in store_limits": limits.keep_for, **sections}.items():
        for name in names or ():
            match = re.search(r"[,\s*>]", name)
            if match is not None:
                yield (
                    f"keep_for {place}: the name {quote(name)} contains {quote(match[0])}, but is neither a list nor a"
                    " pattern: the queue keeps its jobs until a durable with exactly this name acknowledges them"
                )


def _problems(
    own: StoreLimits | ChannelLimits, covered: Sequence[EffectiveLimits], *, can_fill: bool
) -> Iterator[tuple[str, str]]:
    """Yield the setting and the description of each contradiction in a section that sets `own`.

    `covered` has the section's effective limits, and then those of the channels that it shares with other entries.
    """
    limits = covered[0]
    min_age, max_age = format_duration(limits.min_age_ns), format_duration(limits.max_age_ns)
    if limits.min_age_ns < 0:
        yield "min_age", f"min_age must be 0s or more, got {min_age}"
    for key, value_ns, own_ns in (
        ("max_age", limits.max_age_ns, own.max_age_ns),
        ("max_inactivity", limits.max_inactivity_ns, own.max_inactivity_ns),
    ):
        if limits.refuse_when_full and value_ns:
            value = f"{'the inherited ' if own_ns is None else ''}{key} of {format_duration(value_ns)}"
            reason = "which would remove unacknowledged messages"
            yield key, f'refuse_when_full cannot be combined with {value}, {reason}: set {key}: "0s" there'
    if own.refuse_when_full and not can_fill:
        yield "refuse_when_full", "refuse_when_full requires max_msgs or max_bytes above 0, but both are unlimited"
    if limits.remove_acked and 0 < limits.max_age_ns <= limits.min_age_ns:
        yield "min_age", f"min_age of {min_age} must be less than max_age of {max_age}, or remove_acked has no effect"
    if own.min_age_ns and not any(one.remove_acked for one in covered):
        yield "min_age", f"min_age of {min_age} requires remove_acked, which is off for every channel that it covers"
    if own.keep_for and (problem := _keep_for_problem(own.keep_for, covered)):
        yield "keep_for", f"keep_for {', '.join(map(quote, own.keep_for))} {problem}"


def _keep_for_problem(names: Sequence[str], covered: Sequence[EffectiveLimits]) -> str:
    if not all(name and is_utf8(name) for name in names):
        return "has an invalid name, allowed: DURABLE or DURABLE:GROUP"
    if (size := len(json.dumps(names, ensure_ascii=False).encode())) > KEEP_FOR_MAX_BYTES:
        return f"has {size} bytes with its punctuation, allowed: at most {KEEP_FOR_MAX_BYTES}"
    return "" if any(one.is_work_queue for one in covered) else "requires remove_acked or refuse_when_full"


def _is_bounded(limits: EffectiveLimits) -> bool:
    return bool(limits.max_msgs or limits.max_bytes)
