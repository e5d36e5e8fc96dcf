"""Reads and validates the fields of a data API request, which is untrusted input. Pure."""

import json
from collections.abc import Callable, Collection
from typing import Final

from server.errors import RequestError
from server.extensions.data_api.context import Done, Request, Verb

VALUE_MAX_CHARS: Final = 200
"""Maximum number of characters of a value that appear in an error message or log line."""

INTEGER_MAX: Final = 2**63 - 1


Reader = Callable[[Request, str], object]
"""A function that returns the validated value of the named request field, or raises RequestError."""


def with_fields(verb: Verb, /, **readers: Reader) -> Verb:
    """Wrap the request handler `verb` so that requests with unknown or invalid fields are rejected (O671).

    `readers` has a validator for each allowed field. A misspelt field must not be ignored, because its default may
    select more data. The handler itself reports missing fields.
    """
    readers["from"] = text

    def checked(request: Request, done: Done) -> None:
        for name, value in request.items():
            if name not in readers:
                raise RequestError(
                    f"unknown field {format_value(name)}, allowed: {', '.join(readers)}", field=name, value=value
                )
            readers[name](request, name)
        verb(request, done)

    return checked


def text(request: Request, name: str) -> str:
    """Return the field `name`, which must be a string that is not empty or all whitespace. Raises RequestError."""
    value = request.get(name)
    if not isinstance(value, str):
        raise invalid_value(name, value, "a string")
    if not value.strip():
        raise invalid_value(name, value, "a string that is not empty or all whitespace")
    return value


def number(request: Request, name: str, *, default: int | None = None) -> int:
    """Return the field `name`, which must be a non-negative 64-bit integer. Raises RequestError."""
    value = request.get(name, default)
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= INTEGER_MAX:
        raise invalid_value(name, value, "a non-negative integer")
    return value


def flag(request: Request, name: str) -> bool:
    """Return the boolean field `name`, or False if it is absent. Raises RequestError for any other type."""
    value = request.get(name, False)
    if not isinstance(value, bool):
        raise invalid_value(name, value, "true, false")
    return value


def one_of(choices: Collection[str]) -> Reader:
    """Return a validator for a request field that accepts only the strings in `choices`."""

    def read(request: Request, name: str) -> str:
        value = request.get(name)
        if not isinstance(value, str) or value not in choices:
            raise invalid_value(name, value, ", ".join(choices))
        return value

    return read


def invalid_value(name: str, value: object, allowed: str) -> RequestError:
    """Build the error for an invalid field, which names the field, its value and the allowed values."""
    return RequestError(f"{name} cannot be {format_value(value)}, allowed: {allowed}", field=name, value=value)


def format_value(value: object) -> str:
    """Return `value` as JSON for an error message or log line, truncated to VALUE_MAX_CHARS characters."""
    line = json.dumps(value)
    return line if len(line) <= VALUE_MAX_CHARS else f"{line[:VALUE_MAX_CHARS]}..."
