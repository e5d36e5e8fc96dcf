"""Parses the query string of the JSON endpoints (O307, O327, O328, O331). Pure.

Parsing is lenient because dashboards send all kinds of values. As in the original, the first value of a
parameter is used, a pair that cannot be decoded is ignored, and an invalid number is 0. Unlike that server, this one
limits the size of the query and validates the callback name and the sort key, and returns an error if a check fails.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote_plus

from server.config.units import INT64_MAX
from server.errors import ServerError

QUERY_MAX_BYTES: Final = 8 * 1024
PAIRS_MAX: Final = 100

LIMIT_DEFAULT: Final = 1024
"""Maximum number of entries returned if the request has no `limit`. Source: O327."""

CALLBACK_ALLOWED: Final = "1 to 64 letters, digits or characters from _ . $ [ ]"
"""The rule for JSONP callback names, as worded in errors. It is strict because the name goes into a script (O307)."""

_CALLBACK: Final = re.compile(r"[A-Za-z0-9_.$\[\]]{1,64}")
_BROKEN_ESCAPE: Final = re.compile("%(?![0-9A-Fa-f]{2})")
_NUMBER: Final = re.compile("([+-]?)0*([0-9]*)")
_INT64_DIGITS: Final = 19


class QueryError(ServerError):
    """A request cannot be served. `status` is the HTTP status of the response, and the message is its body."""

    def __init__(self, status: HTTPStatus, text: str) -> None:
        super().__init__(text)
        self.status = status


class SortKey(StrEnum):
    """The rates and totals by which clients can be sorted."""

    MSGS = "msgs"
    BYTES = "bytes"
    TOTAL_MSGS = "total_msgs"
    TOTAL_BYTES = "total_bytes"


@dataclass(frozen=True, slots=True)
class Query:
    """The parsed query parameters. A string parameter that is absent is empty."""

    offset: int
    """Number of entries to skip; at least 0."""
    limit: int
    """Maximum number of entries to return; at least 1."""
    has_subs: bool
    client: str
    channel: str
    callback: str
    has_progress: bool = False
    """Whether to add each consumer's state, rates and times. They are optional because they change every second."""
    has_limits: bool = False
    """Whether to add the limits that are in effect for each channel."""
    service: str = ""
    has_rates: bool = False
    """Whether to add each client's publish rates and totals."""
    sort: SortKey | None = None
    """The value by which to sort the clients. It is read only with `rates=1`, because the original ignores `sort`."""


def read_query(raw: str) -> Query:
    """Parse the percent-encoded query string that follows the `?`. Raises QueryError."""
    values = _first_values(raw)
    callback = values.get("callback", "")
    if callback and not _CALLBACK.fullmatch(callback):
        raise QueryError(HTTPStatus.BAD_REQUEST, f"invalid parameter callback: must be {CALLBACK_ALLOWED}")
    limit = _number(values.get("limit", ""))
    has_rates = _number(values.get("rates", "")) == 1
    sort = values.get("sort", "") if has_rates else ""
    if sort and sort not in set(SortKey):
        raise QueryError(HTTPStatus.BAD_REQUEST, f"invalid parameter sort: must be one of {', '.join(SortKey)}")
    return Query(
        offset=max(_number(values.get("offset", "")), 0),
        limit=limit if limit > 0 else LIMIT_DEFAULT,
        has_subs=_number(values.get("subs", "")) == 1,
        client=values.get("client", ""),
        channel=values.get("channel", ""),
        callback=callback,
        has_progress=_number(values.get("progress", "")) == 1,
        has_limits=_number(values.get("limits", "")) == 1,
        service=values.get("service", ""),
        has_rates=has_rates,
        sort=SortKey(sort) if sort else None,
    )


def _first_values(raw: str) -> Mapping[str, str]:
    if len(raw) > QUERY_MAX_BYTES:
        raise QueryError(HTTPStatus.REQUEST_URI_TOO_LONG, f"the query is too long (maximum {QUERY_MAX_BYTES} bytes)")
    if raw.count("&") >= PAIRS_MAX:
        raise QueryError(HTTPStatus.BAD_REQUEST, f"the query has too many parameters (maximum {PAIRS_MAX})")
    values: dict[str, str] = {}
    for pair in raw.split("&"):
        # Go ignores pairs that contain ";" because servers disagree on whether it is a separator.
        if not pair or ";" in pair or _BROKEN_ESCAPE.search(pair):
            continue
        name, _, value = pair.partition("=")
        values.setdefault(unquote_plus(name), unquote_plus(value))
    return values


def _number(text: str) -> int:
    """Parse a decimal integer. Values beyond 64 bits are clamped, and invalid input gives 0."""
    match = _NUMBER.fullmatch(text)
    if match is None:
        return 0
    size = int(match[2] or "0") if len(match[2]) <= _INT64_DIGITS else INT64_MAX
    return -size if match[1] == "-" else min(size, INT64_MAX)
