"""Serialises a tree as a NATS configuration file, the inverse of `grammar`. Pure.

nats-server and `grammar` both parse the output into the same tree. Strings are always double-quoted, so they cannot be
mistaken for variables or numbers. Errors never show values, which may be secrets.

In the tree, `$name` references are already resolved, but the keys that defined them remain, as `Variable`s. nats-server
rejects an unknown key unless it is referenced, so the output includes a dummy reference to each.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final
lazy import math
lazy from datetime import UTC, datetime
lazy from decimal import Decimal

from server.config.syntax.nats_tree import NESTING_MAX, Variable
from server.config.units import INT64_MAX, INT64_MIN
lazy from server.config.syntax.lexer import Scalar

type Renderable = Scalar | Sequence[Renderable] | Mapping[str, Renderable]

INDENT: Final = "  "

_PLAIN_KEY: Final = re.compile(r"(?!include\Z)[a-z_][a-z0-9_.\-]*", re.IGNORECASE | re.ASCII)
_BARE_KEY: Final = re.compile(r"(?!include\Z)[^\s:=\[\]{}#/,;'\"\x85\xa0][^\s:=\[{\x85\xa0]*", re.IGNORECASE)
"""Matches keys that can be written without quotes. This is the only way to write a key with both kinds of quotes."""
_SPECIAL: Final = re.compile(r'[\x00-\x1f\x7f"\\\ud800-\udfff]')
_INVALID_KEY_CHARACTER: Final = re.compile(r"[\x00\ud800-\udfff]")
_ESCAPES: Final = {"\t": "\\t", "\n": "\\n", "\r": "\\r", '"': '\\"', "\\": "\\\\"}


class EnvironmentName(str):
    """An environment variable's name, which is rendered as `$NAME` so that its secret value stays out of the file."""

    __slots__ = ()


def render(tree: Mapping[str, Renderable]) -> str:
    """Return the text of a configuration file for `tree`.

    Raises ValueError, without showing the value, if the syntax cannot represent it: an integer beyond 64 bits, an
    infinite or NaN float, a datetime without a time zone or with fractional seconds, a string with a lone surrogate, or
    excessive nesting.
    """
    return "".join(f"{line}\n" for line in _entries(tree, 0))


def quoted(text: str) -> str:
    """Return `text` as a double-quoted string. Surrogate escapes are written as hexadecimal escapes of their bytes."""
    return '"' + _SPECIAL.sub(_escape, text) + '"'


def _escape(match: re.Match[str]) -> str:
    char = match[0]
    code = ord(char)
    if 0xDC80 <= code <= 0xDCFF:
        code -= 0xDC00
    elif code > 0x7F:
        raise ValueError("a string is not valid UTF-8: it contains a lone surrogate")
    return _ESCAPES.get(char) or f"\\x{code:02X}"


def _entries(entries: Mapping[str, Renderable], depth: int) -> Iterator[str]:
    """Yield the lines of a map's entries, without its braces. `depth` is the nesting level of the entries."""
    indent = INDENT * depth
    variables = [key for key in entries if isinstance(key, Variable)]
    others = [key for key in entries if not isinstance(key, Variable)]
    for key in (*variables, *others):
        # Reference each variable under the first ordinary key. Its real value follows and overrides them (O143).
        if others and key is others[0]:
            yield from (f"{indent}{_key(key)}: ${name}" for name in variables)
        value = entries[key]
        separator = " " if isinstance(value, Mapping) else ": "
        lines = _lines(value, depth)
        yield f"{indent}{_key(key)}{separator}{next(lines)}"
        yield from lines


def _lines(value: Renderable, depth: int) -> Iterator[str]:
    """Yield the lines of a value. The first line is not indented, because it may follow a key."""
    if isinstance(value, Mapping):
        inner = _deeper(depth)
        yield from _enclosed("{", _entries(value, inner), "}", depth) if value else ["{}"]
    elif isinstance(value, Sequence) and not isinstance(value, str):
        inner = _deeper(depth)
        if any(isinstance(item, Mapping | Sequence) and not isinstance(item, str) for item in value):
            yield from _enclosed("[", _items(value, inner), "]", depth)
        else:
            yield _array(value)
    else:
        yield _scalar(value)


def _enclosed(opening: str, lines: Iterator[str], closing: str, depth: int) -> Iterator[str]:
    yield opening
    yield from lines
    yield INDENT * depth + closing


def _items(items: Sequence[Renderable], depth: int) -> Iterator[str]:
    indent = INDENT * depth
    for item in items:
        lines = _lines(item, depth)
        yield indent + next(lines)
        yield from lines


def _array(items: Sequence[Renderable]) -> str:
    text = ", ".join(line for item in items for line in _lines(item, 0))
    # nats-server reads `1]` as the beginning of a string.
    return f"[{text} ]" if text[-1:].isdigit() else f"[{text}]"


def _scalar(value: Scalar) -> str:
    match value:
        case bool():
            return "true" if value else "false"
        case int():
            if not INT64_MIN <= value <= INT64_MAX:
                raise ValueError("an integer that does not fit into 64 bits cannot be written to a configuration file")
            return str(value)
        case str():
            return f"${value}" if isinstance(value, EnvironmentName) else quoted(value)
        case _:
            return _rare_scalar(value)


def _rare_scalar(value: object) -> str:
    """Render a float or a time. Only a file can contain them, so other starts need not wait for these imports."""
    match value:
        case float():
            if not math.isfinite(value):
                raise ValueError("an infinite or NaN float cannot be written to a configuration file")
            text = format(Decimal(repr(value)), "f")
            return text if "." in text else f"{text}.0"
        case datetime():
            if value.tzinfo is None or value.microsecond:
                raise ValueError(
                    "a configuration file cannot hold a time that lacks a time zone or has fractional seconds"
                )
            return f"{value.astimezone(UTC).replace(tzinfo=None).isoformat()}Z"
        case _:
            raise ValueError(f"a {type(value).__name__} is not a valid configuration value")


def _key(key: str) -> str:
    if _PLAIN_KEY.fullmatch(key):
        return key
    if _INVALID_KEY_CHARACTER.search(key):
        raise ValueError(f"a key cannot contain NUL or invalid UTF-8: {key!r}")
    for delimiter in ('"', "'"):
        if delimiter not in key:
            return f"{delimiter}{key}{delimiter}"
    if _BARE_KEY.fullmatch(key):
        return key
    raise ValueError(f"a key with both kinds of quotes cannot be written: {key!r}")


def _deeper(depth: int) -> int:
    if depth == NESTING_MAX:
        raise ValueError(f"more than {NESTING_MAX} levels of nested maps and arrays")
    return depth + 1
