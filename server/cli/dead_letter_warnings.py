"""Warns about dead-letter settings that drop messages, cannot work, or have no effect (O682, O683). Pure.

A wildcard pattern matches any number of channels, so it is checked with sample channel names. In a sample, each
wildcard is replaced with a token that occurs in no entry of `store_limits.channels`.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from server.config.models.channel_limits import (
    CHANNEL_PLACEHOLDER,
    EffectiveLimits,
    LimitRules,
    is_literal,
    overlap,
)
from server.config.models.model import StoreLimits
from server.config.units import quote
from server.protocol.sublist import SINGLE_WILDCARD, TAIL_WILDCARD, Sublist

NAMES_MAX: Final = 10
"""Maximum number of channel names in one warning. Further channels are only counted."""

_PLACEHOLDER: Final = "/"
"""The token that replaces wildcards in sample names. No channel name contains a slash, so only wildcards match it."""


def warnings(limits: StoreLimits, *, is_partitioned: bool, is_cluster_group: bool = False) -> tuple[str, ...]:
    rules = limits.rules()
    entries = {name: rules.limits_of_entry(name) for name in rules.entries()}
    # The global limits apply on their own only if a channel can exist that matches no entry.
    others = None if is_partitioned or TAIL_WILDCARD in entries else rules.global_limits
    dropping = [name for name, entry in entries.items() if _drops(entry)]
    dropping += _dropping_overlaps(limits, rules, set(dropping))
    if others is not None and _drops(others):
        dropped = _with_others(dropping, has_exceptions=not all(map(_drops, entries.values())))
    else:
        dropped = _format_list(map(quote, dropping))
    texts: list[str] = []
    if dropped:
        texts.append(f"Messages are dropped after max_deliveries, because dead_letters is not set for: {dropped}")
    # A cluster group forwards dead letters to the other cluster groups, whose lists are not known here.
    if is_partitioned and not is_cluster_group and (unlisted := _format_list(_unlisted(rules, entries))):
        texts.append(
            "Dead letters cannot be stored, because their channel is not in this server's store_limits.channels: "
            f"{unlisted}"
        )
    if unused := _unused_dead_letters(limits, entries):
        texts.append(f"dead_letters is only for term requests, because max_deliveries is not set for: {unused}")
    return tuple(texts)


def _drops(limits: EffectiveLimits) -> bool:
    return bool(limits.max_deliveries) and not limits.dead_letters


def _dropping_overlaps(limits: StoreLimits, rules: LimitRules, dropping: set[str]) -> list[str]:
    """Return patterns for the channels that drop messages because two wildcard limits overlap.

    One entry of `store_limits.channels` sets `max_deliveries` for these channels, and another sets an empty
    `dead_letters`. The patterns in `dropping`, which are already known to drop messages, are omitted.
    """
    wild = {name: entry for name, entry in limits.channels.items() if not is_literal(name) and name not in dropping}
    clearing = [name for name, entry in wild.items() if entry.dead_letters == ""]
    overlaps = (overlap(name, other) for name in clearing for other, entry in wild.items() if entry.max_deliveries)
    return [name for name in dict.fromkeys(overlaps) if name and name not in dropping and _drops(rules.limits_of(name))]


def _unlisted(rules: LimitRules, entries: dict[str, EffectiveLimits]) -> Iterator[str]:
    """Describe each configured dead-letter channel that this server cannot serve, because partitioning excludes it.

    `entries` holds the limits of the channels and patterns in `store_limits.channels`, which define the partition.
    """
    listed = Sublist(entries)
    depth = max((name.count(".") + 2 for name in entries), default=0)
    templates = {entry.dead_letters for entry in entries.values() if entry.max_deliveries and entry.dead_letters}
    # A dead letter is never dead-lettered again, so a dead-letter channel needs no dead-letter channel of its own.
    targets = re.compile("|".join(re.escape(text).replace(re.escape(CHANNEL_PLACEHOLDER), ".+") for text in templates))
    for name in entries:
        for sample in _samples(name, depth):
            own = rules.limits_of(sample)
            target = own.dead_letter_channel(sample)
            if own.max_deliveries and target and listed.entry_of(target) is None and not targets.fullmatch(sample):
                yield f"{quote(own.dead_letter_channel(name))} for {quote(name)}"
                break


def _samples(pattern: str, depth: int) -> Iterator[str]:
    """Yield sample channel names that match `pattern`. A final `>` is expanded to 1, 2, ... `depth` tokens."""
    name = pattern.replace(SINGLE_WILDCARD, _PLACEHOLDER)
    for count in range(1, depth + 1 if pattern.endswith(TAIL_WILDCARD) else 2):
        yield name.replace(TAIL_WILDCARD, ".".join(_PLACEHOLDER * count))


def _unused_dead_letters(limits: StoreLimits, entries: dict[str, EffectiveLimits]) -> str:
    """List, for a warning, the channels and patterns whose `dead_letters` has no effect without `max_deliveries`."""
    used = {entry.dead_letters for entry in entries.values() if entry.max_deliveries}
    unused = [
        quote(name) for name, entry in limits.channels.items() if entry.dead_letters and entry.dead_letters not in used
    ]
    if not unused and limits.dead_letters and not limits.max_deliveries and not used:
        return "all channels"
    return _format_list(unused)


def _with_others(names: list[str], *, has_exceptions: bool) -> str:
    """Return "all channels" or, with `has_exceptions`, a phrase for `names` and all unconfigured channels."""
    if not has_exceptions:
        return "all channels"
    return _format_list(["all channels that match no entry of store_limits.channels", *map(quote, names)])


def _format_list(texts: Iterable[str]) -> str:
    names = list(texts)
    rest = len(names) - NAMES_MAX
    return ", ".join(names[:NAMES_MAX]) + (f" and {rest} more" if rest > 0 else "")
