"""Writes JSON in the format of Go's encoder: two-space indentation, one field per line, HTML-safe strings (O306).

Objects are formatted by hand because Python's indenting encoder is slow and needs the whole document in advance. Pure.
"""

import json
import re
from collections.abc import Iterable
from typing import Final

from server.monitoring.chunks import Fragment, Fragments

INDENT: Final = "  "

FIELD_US: Final = 0.5
"""Cost of writing a field whose value is already encoded, in microseconds."""

Field = tuple[str, str]
"""A key and its JSON-encoded value."""

_encode: Final = json.JSONEncoder(ensure_ascii=False).encode
_UNSAFE: Final = re.compile("[<>&\u2028\u2029]")


def string(text: str) -> str:
    """Encode `text` as a JSON string. Characters that could end a script in HTML are escaped, as in Go (O324)."""
    return _UNSAFE.sub(_escape, _encode(text))


def boolean(*, value: bool) -> str:
    return "true" if value else "false"


def open_object(fields: Iterable[Field], pad: str) -> str:
    """Return an object with at least one field and no closing brace. `pad` is the indentation of its first line."""
    return "{\n" + more_fields(fields, pad)[2:]


def more_fields(fields: Iterable[Field], pad: str) -> str:
    """Return additional fields, each preceded by a comma, for an object that `open_object` started."""
    return "".join(f',\n{pad}{INDENT}"{key}": {value}' for key, value in fields)


def close_object(pad: str) -> str:
    """Return the closing brace for an object that `open_object` started."""
    return f"\n{pad}}}"


def closed_object(fields: Iterable[Field], pad: str) -> str:
    return open_object(fields, pad) + close_object(pad)


def array(items: Iterable[Iterable[Fragment]], pad: str) -> Fragments:
    """Generate a JSON array from the fragments of each item. Items are indented one level deeper than `pad`."""
    separator = f"[\n{pad}{INDENT}"
    end = "[]"
    for item in items:
        yield Fragment(separator, FIELD_US)
        yield from item
        separator, end = f",\n{pad}{INDENT}", f"\n{pad}]"
    yield Fragment(end, 0)


def _escape(match: re.Match[str]) -> str:
    return f"\\u{ord(match[0]):04x}"
