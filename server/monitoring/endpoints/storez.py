"""The endpoint `/streaming/storez`: the store's type, limits and totals (O323, O324). Pure."""

from collections.abc import Iterator
from datetime import tzinfo
from typing import Final

from server.config.channel_limits import EffectiveLimits, LimitRules
from server.config.channel_settings import ADDED_SETTINGS
from server.config.model import Options, StoreLimits
from server.monitoring.counts import totals
from server.monitoring.json_text import (
    FIELD_US,
    INDENT,
    Field,
    close_object,
    closed_object,
    more_fields,
    open_object,
    string,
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
    fields = [*identity(source, zone), ("type", string(_store_type(options)))]
    yield Fragment(open_object(fields, ""), len(fields) * FIELD_US)
    yield from _limits(options.limits)
    sums = yield from totals(state)
    fields = [("total_msgs", str(sums.msgs)), ("total_bytes", str(sums.counted_bytes))]
    yield Fragment(more_fields(fields, "") + close_object(""), FIELD_US)


def _store_type(options: Options) -> str:
    return options.store if options.cluster is None else f"RAFT_{options.store}"


def _limits(limits: StoreLimits) -> Fragments:
    """Generate the JSON for the store's limits in the original's field order, with configured channels by name."""
    rules = limits.rules()
    opened = open_object([("max_channels", str(limits.max_channels)), *_limit_fields(rules.global_limits)], INDENT)
    yield Fragment(more_fields([("limits", opened)], ""), len(limits.channels) * RULE_US)
    if limits.channels:
        yield from _entries(sorted(limits.channels), rules)
    yield Fragment(close_object(INDENT), 0)


def _entries(names: list[str], rules: LimitRules) -> Fragments:
    pad = INDENT * 3
    separator = f',\n{INDENT * 2}"channels": {{\n'
    for name in names:
        entry = closed_object(_limit_fields(rules.limits_of_entry(name)), pad)
        yield Fragment(f"{separator}{pad}{string(name)}: {entry}", ENTRY_US)
        separator = ",\n"
    yield Fragment(close_object(INDENT * 2), 0)


def _limit_fields(limits: EffectiveLimits) -> Iterator[Field]:
    yield "max_msgs", str(limits.max_msgs)
    yield "max_bytes", str(limits.max_bytes)
    yield "max_age", str(limits.max_age_ns)
    yield "max_subscriptions", str(limits.max_subs)
    yield "max_inactivity", str(limits.max_inactivity_ns)
    # The original lacks these fields, so they are omitted where they are off (O892).
    for setting in ADDED_SETTINGS:
        if value := getattr(limits, setting.field):
            yield setting.key, _json(value)


def _json(value: int | str | tuple[int | str, ...]) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_json, value))}]"
    if isinstance(value, str):
        return string(value)
    return str(value).lower()  # a number or a boolean
