"""The endpoint `/streaming/storez`: the store's type, limits and totals (O323, O324). Pure."""

from datetime import tzinfo
from typing import Final

from server.config.models.channel_limits import EffectiveLimits, LimitRules
from server.config.models.model import Options, StoreLimits
from server.config.table.channel_settings import ADDED_SETTINGS
from server.monitoring.counts import totals
from server.monitoring.json_text import (
    FIELD_US,
    INDENT,
    Fields,
    close_object,
    encode,
    more_fields,
    next_key,
    open_object,
)
from server.monitoring.response import Fragment, Fragments
from server.monitoring.source import MonitoringSource
from store.machine.state import State

from .envelope import identity

RULE_US: Final = 1
"""Measured CPU time of reading the configured limits of one channel name or pattern, in microseconds."""

ENTRY_US: Final = 12
"""Measured CPU time of computing and formatting the limits of one channel name or pattern, in microseconds."""


def store_fragments(source: MonitoringSource, state: State, zone: tzinfo | None) -> Fragments:
    options = source.options()
    fields = identity(source, zone) | {"type": _store_type(options)}
    yield Fragment(open_object(fields, ""), len(fields) * FIELD_US)
    yield from _limits(options.limits)
    sums = yield from totals(state)
    fields = {"total_msgs": sums.msgs, "total_bytes": sums.counted_bytes}
    yield Fragment(more_fields(fields, "") + close_object(""), FIELD_US)


def _store_type(options: Options) -> str:
    return options.store if options.cluster is None else f"RAFT_{options.store}"


def _limits(limits: StoreLimits) -> Fragments:
    """Generate the JSON for the store's limits in the original's field order, with configured channels by name."""
    rules = limits.rules()
    opened = open_object({"max_channels": limits.max_channels, **limit_fields(rules.global_limits)}, INDENT)
    yield Fragment(next_key("limits", "") + opened, len(limits.channels) * RULE_US)
    if limits.channels:
        yield from _entries(sorted(limits.channels), rules)
    yield Fragment(close_object(INDENT), 0)


def _entries(names: list[str], rules: LimitRules) -> Fragments:
    pad = INDENT * 3
    separator = next_key("channels", INDENT) + "{\n"
    for name in names:
        entry = encode(limit_fields(rules.limits_of_entry(name)), pad)
        yield Fragment(f"{separator}{pad}{encode(name)}: {entry}", ENTRY_US)
        separator = ",\n"
    yield Fragment(close_object(INDENT * 2), 0)


def limit_fields(limits: EffectiveLimits) -> Fields:
    fields: Fields = {
        "max_msgs": limits.max_msgs,
        "max_bytes": limits.max_bytes,
        "max_age": limits.max_age_ns,
        "max_subscriptions": limits.max_subs,
        "max_inactivity": limits.max_inactivity_ns,
    }
    # The original lacks these fields, so they are omitted where they are off (O892).
    for setting in ADDED_SETTINGS:
        if value := getattr(limits, setting.field):
            fields[setting.key] = value
    return fields
