"""Decides which configuration changes a reload applies (O227). Pure.

Log levels, limits and the embedded NATS server's settings can be reloaded. Other changes require a restart.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from server.config.model import Options

LOG_LEVEL_FIELDS: Final = ("stan_debug", "stan_trace", "nats_debug", "nats_trace", "nats_trace_verbose")
"""The option fields that set log levels."""

CHILD_FIELDS: Final = (
    "nats_settings",
    "nats_debug",
    "nats_trace",
    "nats_trace_verbose",
    "demands_login",
    "user",
    "password",
    "token",
)
"""The option fields that configure the embedded NATS server, except for its address, which cannot be reloaded."""

_CREDENTIALS: Final = ("user", "password", "token")
_RELOADABLE: Final = frozenset((*LOG_LEVEL_FIELDS, "limits", *CHILD_FIELDS))
_SECTIONS: Final[Mapping[str, str]] = {"client_tls": "tls", "file": "file_options", "limits": "store_limits"}


@dataclass(frozen=True, slots=True)
class ReloadPlan:
    """The changes that a reload applies. `options` is the old options with the reloadable changes merged in."""

    options: Options
    changes_levels: bool
    changes_limits: bool
    changes_child: bool
    ignored: tuple[str, ...]
    """The names of the settings that have changed but require a restart."""


def plan(old: Options, new: Options) -> ReloadPlan:
    """Return the plan that applies every reloadable difference between `old` and `new`."""
    differing = [name for name in Options.model_fields if getattr(old, name) != getattr(new, name)]
    applied = {name: getattr(new, name) for name in differing if name in _RELOADABLE}
    if old.partitioning and old.limits.channels.keys() != new.limits.channels.keys():
        applied.pop("limits")  # the set of served channels is agreed with the other servers at startup
    has_child = not old.nats_urls
    if not has_child:
        for name in _CREDENTIALS:
            applied.pop(name, None)
    return ReloadPlan(
        options=old.model_copy(update=applied),
        changes_levels=any(name in LOG_LEVEL_FIELDS for name in applied),
        changes_limits="limits" in applied,
        changes_child=has_child and any(name in CHILD_FIELDS for name in applied),
        ignored=tuple(_SECTIONS.get(name, name.removesuffix("_ns")) for name in differing if name not in applied),
    )
