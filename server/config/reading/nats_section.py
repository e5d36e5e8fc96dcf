"""Reads the NATS settings of a configuration file, which are outside `streaming` (O112-O114, O145, O180). Pure.

Some keys configure this server, and the others are passed to the embedded NATS server. The original ignored
unknown keys, but nats-server rejects them, so unknown top-level keys are dropped with a warning. nats-server validates
the contents of the known keys itself.
"""

import re
from dataclasses import dataclass, field
from typing import Final

from server.config.reading.nats_adapted import adapted
from server.config.reading.streaming_section import (
    Settings,
    converted,
    error_at,
    find_section,
    synonym_warnings,
    targets_of,
    type_of,
)
from server.config.syntax.grammar import ConfigBlock, ConfigValue, plain
from server.config.syntax.lexer import FilePosition
from server.config.syntax.nats_tree import ACCOUNT_KEYS, CREDENTIAL_KEYS, PlainValue, Variable, without
from server.config.table.file_keys import (
    ADDRESS_KEYS,
    CHILD_KEYS,
    CLUSTER,
    JETSTREAM,
    OWN_KEYS,
    STREAMING_NAME,
    STREAMING_NAMES,
    TLS,
    TOP_NAMES,
    by_name,
)
from server.config.table.unknown_keys import TOP, suggestion
from server.config.units import quote
from server.errors import OptionError

_ADDRESS: Final = re.compile(r"(?:\[(?P<host6>[^\]]*)\]|(?P<host>[^\s:]*)):(?P<port>\S*)")
_INTEGER: Final = re.compile(r"-?[0-9]{1,18}")
_SHARED_SECTIONS: Final = (CLUSTER, TLS)


@dataclass(slots=True)
class NatsSettings:
    """The NATS settings of a file. `own` configures this server, and `child` goes to the embedded NATS server."""

    own: Settings = field(default_factory=Settings)
    child: dict[str, PlainValue] = field(default_factory=dict)
    has_users: bool = False
    """Whether the file defines a list of users, accounts or operators, or an auth callout.

    If so, the credential options only select the user that this server connects as (O115).
    """


def read(root: ConfigBlock) -> NatsSettings:
    """Return the settings outside the `streaming` section of a parsed file. Raises OptionError."""
    settings = NatsSettings()
    is_flat = find_section(root) is None
    own = by_name(OWN_KEYS)
    addresses: dict[str, ConfigValue] = {}
    for name, node in root.entries.items():
        lower = name.lower()
        if lower == STREAMING_NAME:
            continue
        if lower in own:
            settings.own.put(own[lower].target, converted(own[lower], name, node), node.position)
            settings.own.keys[own[lower].target] = name
        elif lower in ADDRESS_KEYS:
            addresses[name] = node
        elif lower in CHILD_KEYS:
            _read_child(lower, node, root.key_positions[name], settings, is_flat=is_flat)
    for name, node in addresses.items():
        _read_address(name, node, settings.own)
    settings.own.warnings += synonym_warnings(root, {name: name for name in TOP_NAMES} | targets_of(OWN_KEYS))
    settings.own.warnings += unknown_keys(root)
    return settings


def unknown_keys(root: ConfigBlock) -> list[str]:
    """Return a warning for each top-level key that neither the NATS server nor the streaming server reads."""
    is_flat = find_section(root) is None
    known = TOP_NAMES + STREAMING_NAMES if is_flat else TOP_NAMES
    return [
        f"{root.key_positions[name]}: unknown key {quote(name)} is ignored{suggestion(name, TOP, is_flat=is_flat)}"
        for name, node in root.entries.items()
        if name.lower() not in known and not node.is_referenced
    ]


def misplaced_jetstream_key(root: ConfigBlock) -> str:
    """Return an error message if a key of `streaming.jetstream` is in NATS's own `jetstream` section, or else ""."""
    ours = by_name(JETSTREAM.keys).keys() - {"domain"}
    for section, node in root.entries.items():
        if section.lower() in JETSTREAM.names and isinstance(block := node.value, ConfigBlock):
            for name, value in block.entries.items():
                if name.lower() in ours and not value.is_referenced:
                    return (
                        f"{block.key_positions[name]}: key {quote(name)} belongs in "
                        "streaming { jetstream { ... } }: at the top level, jetstream configures the NATS server"
                    )
    return ""


def _read_address(name: str, node: ConfigValue, own: Settings) -> None:
    """Read a setting that is a port or `host:port` into `own`. A separate host or port setting takes precedence."""
    host_target, port_target, _ = ADDRESS_KEYS[name.lower()]
    host, port = _address(name, node)
    if host is not None and host_target not in own.values:
        own.put(host_target, host, node.position)
    if port_target not in own.values:
        own.put(port_target, port, node.position)


def _address(name: str, node: ConfigValue) -> tuple[str | None, int]:
    value = node.value
    if isinstance(value, int) and not isinstance(value, bool):
        return None, value
    if not isinstance(value, str):
        actual = type_of(node)
        text = f'parameter "{name}" value is expected to be int64 or string, got {actual}'
        raise error_at(node.position, text, name)
    if _INTEGER.fullmatch(value):
        return None, int(value)
    match = _ADDRESS.fullmatch(value)
    if match is None:
        raise error_at(node.position, f"could not parse address string {quote(value)}", name)
    if _INTEGER.fullmatch(match["port"]) is None:
        raise error_at(node.position, f"could not parse port {quote(match['port'])}", name)
    return match["host6"] or match["host"] or "", int(match["port"])


def _read_child(name: str, node: ConfigValue, position: FilePosition, settings: NatsSettings, *, is_flat: bool) -> None:
    try:
        value, warnings = adapted(name, plain(node))
    except OptionError as error:
        raise error_at(node.position, str(error), name) from error
    settings.own.warnings += (f"{position}: {warning}" for warning in warnings)
    if is_flat and isinstance(value, dict):
        for section in _SHARED_SECTIONS:
            if name in section.names:
                value = without(value, by_name(section.keys))
                if all(isinstance(inner, Variable) for inner in value):
                    return  # the section contained only streaming keys (O151)
    settings.child[name] = value
    if name in ACCOUNT_KEYS:
        settings.has_users = True
    if name == "authorization" and isinstance(node.value, ConfigBlock):
        _read_credentials(node.value, settings)


def _read_credentials(block: ConfigBlock, settings: NatsSettings) -> None:
    """Record the user or token of an `authorization` block, to connect to NATS with if no other is configured."""
    for name, node in block.entries.items():
        lower = name.lower()
        if lower in ("users", "auth_callout"):
            settings.has_users = True
        elif lower in CREDENTIAL_KEYS and isinstance(node.value, str):
            settings.own.put(CREDENTIAL_KEYS[lower], node.value, node.position)
    values = settings.own.values
    if values.get("nats_login.password") and not values.get("nats_login.user"):
        settings.own.remove("nats_login.password")
        if not values.get("nats_login.token") and not settings.has_users:
            settings.own.warnings.append(
                f"{block.position}: a password without a user is ignored: the NATS server accepts any client"
            )
