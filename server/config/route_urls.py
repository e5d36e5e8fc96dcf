"""Validates the route URLs of the embedded NATS server: `--cluster` and `--routes` (O102, O103). Pure.

nats-server accepts a malformed route and then never connects, so such routes are rejected here. Credentials are
percent-encoded, as in any URL, and never appear in error messages.
"""

import re
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote, unquote

from .checks import is_utf8
from .grammar import PlainValue
from .nats_urls import ESCAPES, PORT_MAX, PORT_RANDOM, redact_url
from .option_error import OptionError

LISTEN_OPTION: Final = "--cluster"
ROUTES_OPTION: Final = "--routes"

_LISTEN_ALLOWED: Final = f"nats://[user:pass@]host:port with a port from 1 to {PORT_MAX}, or {PORT_RANDOM} for any"
_ROUTE_ALLOWED: Final = f"nats://[user:pass@]host:port with a port from 1 to {PORT_MAX}, several separated by commas"

_URL: Final = re.compile(
    r"nats(?:-route)?://(?:(?P<login>[^/?#]*)@)?"
    r"(?P<host>\[[0-9A-Fa-f:.%\w]+\]|[^\s:/?#@\[\]]*):(?P<port>-1|[0-9]{1,5})/?"
)
"""Matches a route URL. The scheme does not control encryption, so `tls://` would be misleading and is rejected."""


@dataclass(frozen=True, slots=True)
class _RouteUrl:
    """A parsed route URL. `address` is `host:port`. `login` holds the decoded user and password, or is empty."""

    host: str
    port: int
    address: str
    login: dict[str, PlainValue] = field(repr=False)


def parse_listen(url: str) -> tuple[str, dict[str, PlainValue]]:
    """Parse `--cluster` into the route listen address and the credentials that incoming routes must present.

    The credentials are empty if the URL has none. Raises OptionError.
    """
    found = _parse(url, LISTEN_OPTION, _LISTEN_ALLOWED)
    if found.port == 0 or found.port > PORT_MAX:
        raise _option_error(url, LISTEN_OPTION, _LISTEN_ALLOWED)
    return found.address, found.login


def complete_routes(urls: tuple[str, ...]) -> tuple[str, ...]:
    """Validate the URLs of `--routes` and return them in normalised form. Raises OptionError."""
    return tuple(map(_complete, urls))


def _complete(url: str) -> str:
    found = _parse(url, ROUTES_OPTION, _ROUTE_ALLOWED)
    if not found.host or not 0 < found.port <= PORT_MAX:
        raise _option_error(url, ROUTES_OPTION, _ROUTE_ALLOWED)
    login = ":".join(quote(str(part), safe="") for part in found.login.values())
    return f"nats://{login}{'@' if login else ''}{found.address}"


def _parse(url: str, option: str, allowed: str) -> _RouteUrl:
    match = _URL.fullmatch(url)
    if match is None or not is_utf8(url):
        raise _option_error(url, option, allowed)
    login: dict[str, PlainValue] = {}
    if match["login"] is not None:
        user, _, password = match["login"].partition(":")
        try:
            login = {"user": unquote(user, errors="strict"), "password": unquote(password, errors="strict")}
        except UnicodeDecodeError:
            raise _option_error(url, option, allowed) from None  # the cause would show the credentials
        if not user:
            raise _option_error(url, option, allowed)
        if not password:
            raise OptionError("expected cluster password to be set", option=option)
    return _RouteUrl(match["host"], int(match["port"]), f"{match['host']}:{match['port']}", login)


def _option_error(url: str, option: str, allowed: str) -> OptionError:
    value = redact_url(url)
    text = f"option {option} must be {allowed}, got {value!r}"
    return OptionError(text if value == url else f"{text}: {ESCAPES}", option=option)
