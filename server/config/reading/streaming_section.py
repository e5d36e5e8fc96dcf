"""Reads the `streaming` section of a configuration file into values keyed by setting (O150-O179). Pure.

Unknown keys are ignored with a warning (O152). A value of the wrong type raises an error with the original's
message (O153). Errors and warnings begin with the position in the file. `file_keys` defines the keys and the settings
that they set.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from server.config.nats_urls import split_urls
from server.config.syntax.grammar import ConfigBlock, ConfigValue, replacement_warning
from server.config.syntax.lexer import BOOLEANS, FilePosition
from server.config.table import unknown_keys
from server.config.table.file_keys import (
    CHANNEL_KEYS,
    CHANNELS_NAMES,
    CHANNELS_TARGET,
    CLUSTER,
    JETSTREAM,
    KEYS,
    LIMITS,
    SECTIONS_BY_NAME,
    STORE_TYPES,
    STREAMING_NAME,
    TLS,
    Key,
    KeyType,
    Section,
    by_name,
)
from server.config.targets import CLUSTERED_TARGET
from server.config.units import DURATION_ALLOWED, parse_duration, parse_size, quote
from server.errors import OptionError

_TYPES: Final[Mapping[type, str]] = {
    bool: "bool",
    int: "int64",
    float: "float64",
    str: "string",
    datetime: "struct",
    tuple: "slice",
}

_DURATION_HINT: Final = ': expected a quoted duration with units, such as "1h30m"'
"""A hint appended to the type error when a duration is given as a number. Unquoted, `1m` is one million (O136)."""
_DURATIONS_HINT: Final = ': expected a list of durations such as ["1m", "10m"]'
_TEXT_HINT: Final = ": put the value in quotes"
_NUMBER_HINT: Final = ": expected a number such as 500, 10k or 10MB"
_SCALARS: Final = ("int64", "float64", "bool")

_AMBIGUOUS: Final = (CLUSTER, TLS, JETSTREAM)
"""The `streaming` subsections that share a name with a NATS section, and so are ambiguous at the top level (O151)."""


@dataclass(slots=True)
class Settings:
    """The values read from a configuration file and their positions, both keyed by setting name, and any warnings."""

    values: dict[str, object] = field(default_factory=dict)
    positions: dict[str, FilePosition] = field(default_factory=dict)
    keys: dict[str, str] = field(default_factory=dict)
    """The key that has set each value, spelled as in the file. Addresses and sections have no entry."""
    warnings: list[str] = field(default_factory=list)
    ineffective: list[str] = field(default_factory=list)
    """The keys in the file that have no effect, spelled as in the file."""
    unknown_limits: list[unknown_keys.UnknownLimit] = field(default_factory=list)
    is_flat: bool = False
    """Whether the file has no `streaming` section, so that streaming keys are read from the top level."""

    def put(self, target: str, value: object, position: FilePosition) -> None:
        """Record the value of the setting `target`, replacing any earlier one (O143)."""
        self.values[target] = value
        self.positions[target] = position

    def remove(self, target: str) -> None:
        del self.values[target], self.positions[target]


def find_section(root: ConfigBlock) -> ConfigValue | None:
    """Return the file's last `streaming` entry, matched case-insensitively, or None if it has none."""
    sections = [node for name, node in root.entries.items() if name.lower() == STREAMING_NAME]
    return sections[-1] if sections else None


def read(root: ConfigBlock) -> Settings:
    """Return the streaming settings of a parsed file. Raises OptionError."""
    section = find_section(root)
    settings = Settings(is_flat=section is None)
    if section is None:
        _read_block(root, settings)
    elif isinstance(section.value, ConfigBlock):
        _read_block(section.value, settings)
    else:
        text = f"expected streaming section to be a map/struct, got {type_of(section)}"
        raise error_at(section.position, text, STREAMING_NAME)
    return settings


def has_keys_of(section: Section, block: ConfigBlock) -> bool:
    known = by_name(section.keys)
    return any(name.lower() in known for name in block.entries)


def synonym_warnings(block: ConfigBlock, targets: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each key that replaces one in another spelling, which the parser takes for another key.

    `targets` maps the lower-case names of the keys to what they set, or to an empty string if they have no effect.
    """
    values: dict[str, ConfigValue] = {}
    for name, node in block.entries.items():
        if target := targets.get(name.lower()):
            if target in values and (text := replacement_warning(name, values[target], node)):
                yield f"{block.key_positions[name]}: {text}"
            values[target] = node


def targets_of(keys: Sequence[Key]) -> dict[str, str]:
    return {name: key.target for name, key in by_name(keys).items()}


def _read_block(block: ConfigBlock, settings: Settings) -> None:
    keys = by_name(KEYS)
    settings.warnings += synonym_warnings(block, targets_of(KEYS))
    for name, node in block.entries.items():
        lower = name.lower()
        if lower in keys:
            _read_key(keys[lower], name, node, settings)
        elif lower in SECTIONS_BY_NAME:
            _read_section(SECTIONS_BY_NAME[lower], name, node, settings)
        elif not settings.is_flat:
            _unknown(block, name, "streaming", unknown_keys.STREAMING, settings)


def _read_section(section: Section, name: str, node: ConfigValue, settings: Settings) -> None:
    block = node.value
    if (
        settings.is_flat
        and section in _AMBIGUOUS
        and not (isinstance(block, ConfigBlock) and has_keys_of(section, block))
    ):
        return  # the section belongs to the NATS server (O151)
    if not isinstance(block, ConfigBlock):
        raise _wrong_type(name, "map", node)
    if section is CLUSTER:
        settings.put(CLUSTERED_TARGET, True, node.position)
    keys = by_name(section.keys)
    targets = targets_of(section.keys)
    if section is LIMITS:
        targets |= dict.fromkeys(CHANNELS_NAMES, CHANNELS_TARGET)
    settings.warnings += synonym_warnings(block, targets)
    for inner, value in block.entries.items():
        lower = inner.lower()
        if lower in keys:
            _read_key(keys[lower], inner, value, settings)
        elif section is LIMITS and lower in CHANNELS_NAMES:
            settings.put(CHANNELS_TARGET, _channels(inner, value, settings), value.position)
        elif not (settings.is_flat and section in _AMBIGUOUS):
            _unknown(block, inner, name, unknown_keys.place_of(section), settings)


def _read_key(key: Key, name: str, node: ConfigValue, settings: Settings) -> None:
    value = converted(key, name, node)
    if key.target:
        settings.put(key.target, value, node.position)
        settings.keys[key.target] = name
    else:
        settings.ineffective.append(name)


def _channels(name: str, node: ConfigValue, settings: Settings) -> Mapping[str, Mapping[str, object]]:
    """Return the limits that each entry of the `channels` map sets, keyed by channel name or pattern (O176)."""
    if not isinstance(node.value, ConfigBlock):
        raise _wrong_type(name, "map", node)
    keys = by_name(CHANNEL_KEYS)
    channels: dict[str, Mapping[str, object]] = {}
    for channel, entry in node.value.entries.items():
        if not isinstance(entry.value, ConfigBlock):
            raise _wrong_type(channel, "map", entry)
        settings.warnings += synonym_warnings(entry.value, targets_of(CHANNEL_KEYS))
        limits: dict[str, object] = {}
        for inner, value in entry.value.entries.items():
            key = keys.get(inner.lower())
            if key is None:
                _unknown(entry.value, inner, channel, unknown_keys.CHANNEL, settings)
            else:
                limits[key.target] = converted(key, inner, value)
        channels[channel] = limits
    return channels


def converted(key: Key, name: str, node: ConfigValue) -> object:
    """Convert a parsed value to the type of `key`, or raise OptionError.

    Numbers and booleans may be quoted, because templates often quote them.
    """
    unquoted = _unquoted(key.type, node.value)
    if unquoted is not None:
        return unquoted
    value = node.value
    if type_of(node) != key.type.expected:
        raise _wrong_type(name, key.type.expected, node, _hint(key.type, type_of(node)))
    if key.type is KeyType.DURATION:
        return _duration(name, node)
    if key.type is KeyType.DURATIONS:
        assert isinstance(value, tuple)
        for item in value:
            if type_of(item) != KeyType.STRING:
                is_number = type_of(item) in ("int64", "float64")
                raise _wrong_type(name, KeyType.STRING, item, _DURATION_HINT if is_number else "")
        return tuple(_duration(name, item) for item in value)
    if key.type is KeyType.STORE and str(value).upper() not in STORE_TYPES:  # even if a flag overrides it
        raise error_at(node.position, f"unknown store type: {value}", name)
    if key.type in (KeyType.STRINGS, KeyType.URLS):
        assert isinstance(value, tuple)
        return tuple(_strings(name, value))
    return value


def _unquoted(wanted: KeyType, value: object) -> int | tuple[str, ...] | None:
    """Convert a quoted boolean, integer or list of URLs to the type `wanted`. Return None for any other value."""
    if not isinstance(value, str):
        return None
    if wanted is KeyType.URLS:
        return split_urls(value)
    if wanted is KeyType.BOOL:
        return BOOLEANS.get(value.lower())
    if wanted is KeyType.INTEGER:
        with suppress(ValueError):
            return parse_size(value)
    return None


def _hint(wanted: KeyType, actual: str) -> str:
    if wanted is KeyType.DURATION and actual in ("int64", "float64"):
        return _DURATION_HINT
    if wanted is KeyType.DURATIONS:
        return _DURATIONS_HINT
    if wanted is KeyType.INTEGER and actual in ("string", "float64"):
        return _NUMBER_HINT
    return _TEXT_HINT if wanted is KeyType.STRING and actual in _SCALARS else ""


def _duration(name: str, node: ConfigValue) -> int:
    try:
        return parse_duration(str(node.value))
    except ValueError as error:
        raise error_at(node.position, f"{error}: {DURATION_ALLOWED}", name) from error


def _strings(name: str, items: Sequence[ConfigValue]) -> Iterator[str]:
    for item in items:
        if not isinstance(item.value, str):
            raise _wrong_type(name, KeyType.STRING, item)
        yield item.value


def type_of(node: ConfigValue) -> str:
    """Return the Go name of the value's type, as it appears in the original's error messages (O153)."""
    return _TYPES.get(type(node.value), "map")


def _unknown(block: ConfigBlock, name: str, where: str, place: unknown_keys.Place, settings: Settings) -> None:
    """Warn of an unknown key, which the original ignores, unless the file uses it as a variable."""
    node = block.entries[name]
    if node.is_referenced:
        return
    hint = unknown_keys.suggestion(name, place, is_flat=settings.is_flat)
    is_near_miss = unknown_keys.resembles_limit(name, place)
    if (
        place == unknown_keys.place_of(LIMITS)
        and isinstance(node.value, ConfigBlock)
        and has_keys_of(LIMITS, node.value)
    ):
        channels = unknown_keys.describe_place(unknown_keys.CHANNELS, is_flat=settings.is_flat)
        hint = f": limits of a channel belong {channels}"
        is_near_miss = True
    warning = f"{block.key_positions[name]}: unknown key {quote(name)} in {where} is ignored{hint}"
    settings.warnings.append(warning)

    if is_near_miss or place in (unknown_keys.place_of(LIMITS), unknown_keys.CHANNEL):
        channel = where if place == unknown_keys.CHANNEL else ""
        settings.unknown_limits.append(unknown_keys.UnknownLimit(name, channel, place, is_near_miss, warning))


def _wrong_type(name: str, expected: str, node: ConfigValue, hint: str = "") -> OptionError:
    actual = type_of(node)
    text = f'parameter "{name}" value is expected to be {expected}, got {actual}{hint}'
    return error_at(node.position, text, name)


def error_at(position: FilePosition, text: str, option: str) -> OptionError:
    return OptionError(f"{position}: {text}", option=option)
