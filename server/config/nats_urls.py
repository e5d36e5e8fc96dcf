"""Validates and normalises the URLs of external NATS servers (O240). Pure.

As in the original, a single URL without credentials must have a scheme and a port. In a list, or in a URL
with credentials, a missing scheme or port gets its default, as in NATS clients. The scheme `tls` is matched
case-insensitively, and any other scheme becomes `nats`.
"""

import ipaddress
import re
from typing import Final, Literal

from server.config.ports import DEFAULT_PORT, PORT_MAX
from server.errors import OptionError

QueueGroupMode = Literal["auto", "always", "never"]


_OPTION: Final = "--nats_server"

_AUTHORITY = re.compile(
    r"(?:(?P<login>[^/?#\[\]\x00-\x20\x7f]*)@)?"
    r"(?:\[(?P<ipv6>[^\s/?#@\[\]]+)\]|(?P<host>[^\s\x00-\x1f\x7f:/?#@\[\]]+))"
    r"(?::(?P<port>[0-9]{1,5}))?/?"
)
_COMMA_BEFORE_SCHEME = re.compile(r",(?=\s*[A-Za-z]+://)")
_PORT = re.compile(r"-?[0-9:]*/?")

ESCAPES: Final = "in credentials, / ? # [ ] and , must be escaped as %2F %3F %23 %5B %5D and %2C"


def complete(urls: tuple[str, ...]) -> tuple[str, ...]:
    """Return `urls` in the full form `scheme://[credentials@]host:port`.

    Raises OptionError, whose message never contains credentials.
    """
    if len(urls) == 1 and "@" not in urls[0]:
        return (_single(urls[0]),)
    return tuple(_listed(url) for url in urls)


def split_urls(text: str) -> tuple[str, ...]:
    """Split comma-separated URLs. A comma before an `@` belongs to the credentials, unless a scheme follows it."""
    urls: list[str] = []
    for part in _COMMA_BEFORE_SCHEME.split(text):
        login, at, addresses = part.rpartition("@")
        first, *others = addresses.split(",")
        urls += (login + at + first, *others)
    return tuple(filter(None, map(str.strip, urls)))


def redact_url(url: str) -> str:
    """Return `url` with its credentials removed, for use in messages.

    A non-numeric port is redacted as well. It may be a password in a URL that lacks its host or was split at a comma.
    """
    login, _, address = url.rpartition("@")
    if login:
        return address
    scheme, separator, address = url.rpartition("://")
    host, colon, port = address.partition(":")
    if _PORT.fullmatch(port) or address.startswith("["):
        return url
    return f"{scheme}{separator}{host}{colon}[REDACTED]"


def _single(url: str) -> str:
    scheme, separator, address = url.partition("://")
    match = _AUTHORITY.fullmatch(f"localhost{address}" if address.startswith(":") else address)
    if not separator or match is None:
        raise _malformed(url)
    if match["port"] is None:
        raise _option_error(f"address {address}: missing port in address")
    return _build(scheme, match, url)


def _listed(url: str) -> str:
    scheme, separator, address = url.rpartition("://")
    match = _AUTHORITY.fullmatch(address)
    if match is None:
        raise _malformed(url)
    return _build(scheme if separator else "nats", match, url)


def _build(scheme: str, match: re.Match[str], url: str) -> str:
    port = int(match["port"] or DEFAULT_PORT)
    if not 0 < port <= PORT_MAX or (match["ipv6"] is not None and not _is_ipv6(match["ipv6"])):
        raise _malformed(url)
    login = f"{match['login']}@" if match["login"] is not None else ""
    host = f"[{match['ipv6']}]" if match["ipv6"] is not None else match["host"]
    return f"{'tls' if scheme.lower() == 'tls' else 'nats'}://{login}{host}:{port}"


def _is_ipv6(host: str) -> bool:
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return False
    return True


def _malformed(url: str) -> OptionError:
    value = redact_url(url)
    return _option_error(f"malformed url: {value}" if value == url else f"malformed url: {value}: {ESCAPES}")


def _option_error(text: str) -> OptionError:
    return OptionError(text, option=_OPTION)
