"""Adapts NATS settings that were written for the original to the current nats-server. Pure.

The original embedded NATS Server 2.9. A setting that 2.9 accepted, but that the current version rejects or interprets
differently, is rewritten to keep its meaning. The differences were found by starting both versions with the same files.
A short `write_deadline` is also raised, so that NATS does not disconnect this server when it pauses reading.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from server.config.syntax.nats_tree import WRITE_DEADLINE_S, PlainValue, lower_keys
from server.config.syntax.pasted_text import literal_warnings
from server.config.units import SECOND_NS, parse_duration, parse_size, quote

_NAME_KEYS: Final = frozenset(
    (("server_name",), ("cluster", "name"), ("gateway", "name"), ("gateway", "gateways", "name"))
)
"""Paths of the keys whose values are names. NATS Server 2.9 allowed spaces in them, and the current one does not."""

_CONNECTION_LIMIT_KEYS: Final = frozenset((("max_connections",), ("max_conn",)))
"""Paths of the connection limit keys. 0 or less meant unlimited in NATS Server 2.9, but now rejects all clients."""
CONNECTIONS_MAX: Final = 2**31 - 1
"""The `max_connections` value that is passed to nats-server to mean unlimited."""

_DIRECTORY_KEYS: Final = frozenset(
    (("store_dir",), ("storedir",), ("jetstream", "store_dir"), ("jetstream", "storedir"), ("resolver", "dir"))
)
"""Paths of the keys that name a directory which nats-server creates."""

_NUMERIC_KEYS: Final = frozenset(
    ("max_payload", "max_pending", "max_control_line", "max_connections", "max_conn", "max_subscriptions", "max_subs")
)
"""Top-level keys with numeric values, which are also accepted in quotes because templates often add them."""

_CIPHERS: Final = "cipher_suites"
_ALLOW_WEAK: Final = "allow_insecure_cipher_suites"
_WEAK: Final = re.compile(r"TLS_RSA_|.*(?:RC4|3DES|CBC_SHA256)", re.IGNORECASE)
_SHORT_CIPHER: Final = re.compile(r".*_CHACHA20_POLY1305", re.IGNORECASE)
"""Matches the old names of the ChaCha20 cipher suites, which lack the `_SHA256` suffix that is now required."""


def adapted(name: str, value: PlainValue) -> tuple[PlainValue, tuple[str, ...]]:
    """Return the value of the top-level key `name` as the current nats-server needs it, and any warnings.

    Raises OptionError for an invalid directory path.
    """
    warnings: list[str] = []
    if name.lower() in _NUMERIC_KEYS and isinstance(value, str):
        with suppress(ValueError):  # nats-server reports the invalid value
            value = parse_size(value)
    return _adapted((name.lower(),), value, warnings), tuple(warnings)


def _adapted(path: tuple[str, ...], value: PlainValue, warnings: list[str]) -> PlainValue:
    """Adapt `value` recursively. `path` is the sequence of keys that leads to it, and array items share one path."""
    match value:
        case dict():
            adapted = {key: _adapted((*path, key.lower()), inner, warnings) for key, inner in value.items()}
            return adapted | dict(_weak_ciphers(adapted))
        case list() if path[-1] == _CIPHERS:
            return [f"{name}_SHA256" if _SHORT_CIPHER.fullmatch(str(name)) else name for name in value]
        case list():
            items = [_adapted(path, item, warnings) for item in value]
            if path[-1] == "remotes":  # NATS Server 2.9 treated duplicate leaf node remotes as one
                return [item for index, item in enumerate(items) if item not in items[:index]]
            return items
        case str() if path in _NAME_KEYS:
            return without_spaces(".".join(path), value, warnings)
        case str() if path in _DIRECTORY_KEYS:
            warnings += literal_warnings(value, ".".join(path), is_path=True)
        case int() if path in _CONNECTION_LIMIT_KEYS and value <= 0:
            return CONNECTIONS_MAX
        case int() | str() if path == ("write_deadline",) and _is_short(value):
            longer = f"{WRITE_DEADLINE_S}s"
            warnings.append(
                f"write_deadline {quote(str(value))} is raised to {quote(longer)}: "
                "a shorter deadline could disconnect this server from NATS"
            )
            return longer
    return value


def without_spaces(key: str, value: str, warnings: list[str]) -> str:
    """Return a server, cluster or gateway name with underscores for spaces, and add a warning if that changes it."""
    name = value.replace(" ", "_")
    if name != value:
        warnings.append(f"{key} {quote(value)} is changed to {quote(name)}: NATS does not allow spaces")
    return name


def _is_short(deadline: int | str) -> bool:
    """Return whether a `write_deadline` value is shorter than `WRITE_DEADLINE_S`.

    An integer is a number of seconds. 0 selects the NATS default, which is too short.
    """
    try:
        deadline_ns = deadline * SECOND_NS if isinstance(deadline, int) else parse_duration(deadline)
    except ValueError:
        return False  # nats-server reports the invalid value
    return deadline_ns < WRITE_DEADLINE_S * SECOND_NS


def _weak_ciphers(section: dict[str, PlainValue]) -> Iterator[tuple[str, PlainValue]]:
    """Yield the key and value that permit insecure cipher suites, if the TLS `section` needs them and lacks them."""
    keys = lower_keys(section)
    ciphers = keys.get(_CIPHERS)
    if isinstance(ciphers, list) and any(_WEAK.match(str(name)) for name in ciphers) and _ALLOW_WEAK not in keys:
        yield _ALLOW_WEAK, True
