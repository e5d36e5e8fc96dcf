"""Lists the settings that apply to each channel. Pure.

Every row of the option table whose target begins with `limits.` is one, except `max_channels`. Code that copies or
shows all settings iterates over this list. Stored records must not, because their fields outlive a release.
"""

from typing import Any, Final, NamedTuple

from server.config.flag_kind import FlagKind
from server.config.table.option_table import OPTIONS
from server.config.units import format_duration, friendly_bytes, quote

_PREFIX: Final = "limits."
_ORIGINAL_KEYS: Final = ("max_subs", "max_msgs", "max_bytes", "max_age", "max_inactivity")


class ChannelSetting(NamedTuple):
    """A setting that has a global value, which an entry of `store_limits.channels` can override."""

    field: str
    """The name of its field in `StoreLimits`, `ChannelLimits` and `EffectiveLimits`."""
    key: str
    """Its key in a configuration file, which is also the name of its flag."""
    kind: FlagKind

    @property
    def is_maximum(self) -> bool:
        """Whether 0 means unlimited."""
        return self.key.startswith("max_")

    def text(self, value: Any) -> str:
        """Format a value of this setting for the log or the console."""
        if self.is_maximum and not value:
            return "unlimited"
        match self.kind:
            case FlagKind.BOOL | FlagKind.INTEGER:
                text = str(value).lower()
            case FlagKind.SIZE:
                text = friendly_bytes(value)
            case FlagKind.DURATION:
                text = format_duration(value)
            case FlagKind.DURATIONS:
                text = ", ".join(map(format_duration, value))
            case FlagKind.STRING:
                text = quote(value) if value else ""
            case FlagKind.LIST:
                text = ", ".join(map(quote, value))
        return text or "none"


CHANNEL_SETTINGS: Final = tuple(
    ChannelSetting(
        field=option.target.removeprefix(_PREFIX),
        key=option.key.split()[0].removeprefix(_PREFIX),
        kind=option.kind,
    )
    for option in OPTIONS
    if option.target.startswith(_PREFIX) and option.target != "limits.max_channels"
)

ORIGINAL_SETTINGS: Final = tuple(setting for setting in CHANNEL_SETTINGS if setting.key in _ORIGINAL_KEYS)

ADDED_SETTINGS: Final = tuple(setting for setting in CHANNEL_SETTINGS if setting.key not in _ORIGINAL_KEYS)
"""The settings that the original lacks. Each is off by default, and then absent from the banner and `storez` (O892)."""
