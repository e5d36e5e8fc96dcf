"""The server's command line flags, derived from `server/config/table/option_table.py`."""

from collections.abc import Mapping
from typing import Final

from server.config.table.option_table import SECTIONS
from server.config.targets import LISTEN_TARGET, ROUTES_TARGET

from .flags import Flag, FlagValue

FLAGS: Final = tuple(
    Flag(
        tuple(option.flag.split()), option.kind, option.target, section,
        str(option.kind) if option.placeholder is None else option.placeholder, option.meaning, option.default,
    )
    for section, options in SECTIONS.items()
    for option in options
    if option.flag
)  # fmt: skip
"""All command line options, in the order of the help text."""

BY_NAME: Final = {name: flag for flag in FLAGS for name in flag.names}

SECRET_TARGETS: Final = frozenset(
    ("login.password", "login.token", "encryption.key", "sql.source", "nats_urls", ROUTES_TARGET, LISTEN_TARGET)
)
"""The names of the settings whose values are or may contain secrets."""


def is_enabled(given: Mapping[str, FlagValue], target: str) -> bool:
    values = [value for name, value in given.items() if BY_NAME[name].target == target]
    return bool(values and values[-1])
