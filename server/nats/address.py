"""Parses the addresses of NATS servers and decides which credentials are sent to which server. Pure.

Credentials in a URL apply to that server and to the servers that it announces. A URL without credentials uses the
configured ones (O245). Log lines and error messages never contain credentials (O243).
"""

import ipaddress
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import unquote, urlsplit

from server.config.nats_urls import redact_url
from server.config.ports import DEFAULT_PORT
from server.errors import ConfigError

DISCOVERED_MAX: Final = 64
"""Maximum number of announced servers that are remembered. Further servers in the same announcement are ignored."""

ALLOWED: Final = "nats://host:port or tls://host:port"


@dataclass(frozen=True, slots=True)
class Login:
    """NATS credentials: a user and password, a token, or neither. JWTs and NKeys are in the `credentials` module."""

    user: str | None = None
    password: str = field(default="", repr=False)
    token: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class Address:
    """The address of one NATS server. `tls_name` is the name that its certificate must have, if that is not `host`."""

    host: str
    port: int
    is_secure: bool = False
    login: Login | None = None
    tls_name: str | None = None

    @property
    def url(self) -> str:
        """The URL without credentials."""
        return f"{self._scheme}://{self._netloc}"

    @property
    def shown(self) -> str:
        """The URL for log lines, with credentials redacted (O243)."""
        return f"{self._scheme}://{'[REDACTED]@' if self.login else ''}{self._netloc}"

    @property
    def _scheme(self) -> str:
        return "tls" if self.is_secure else "nats"

    @property
    def _netloc(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class AddressError(ConfigError):
    """A URL is not a valid NATS server address. `url` has its credentials redacted."""

    def __init__(self, url: str) -> None:
        super().__init__(f"option --nats_server cannot be {url!r}, allowed: {ALLOWED}")
        self.url = url


def parse(url: str) -> Address:
    """Parse a `nats://` or `tls://` URL. Credentials are percent-encoded, and a user without a password is a token.

    Raises AddressError, whose message does not contain the credentials.
    """
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        host, port = None, None
        parts = urlsplit("")
    # An unescaped "/", "?" or "#" in the credentials ends the host part early.
    is_cut = "@" in parts.path + parts.query + parts.fragment
    if parts.scheme not in ("nats", "tls") or not host or port == 0 or is_cut:
        raise AddressError(redact_url(url))
    login = None
    if parts.username is not None and parts.password is not None:
        login = Login(user=unquote(parts.username), password=unquote(parts.password))
    elif parts.username:
        login = Login(token=unquote(parts.username))
    return Address(host=host, port=port or DEFAULT_PORT, is_secure=parts.scheme == "tls", login=login)


def discovered(announced: Iterable[object], source: Address) -> tuple[Address, ...]:
    """Return the servers that `source` announced in the `connect_urls` of its INFO, with the credentials of `source`.

    Malformed entries are skipped, since they come from another program. A server that is announced by IP address must
    present a certificate for the host name of `source`.
    """
    addresses = []
    for netloc in announced:
        if not isinstance(netloc, str):
            continue
        try:
            address = parse(f"{'tls' if source.is_secure else 'nats'}://{netloc}")
        except ConfigError:
            continue
        tls_name = (source.tls_name or source.host) if _is_ip(address.host) else None
        addresses.append(replace(address, login=source.login, tls_name=tls_name))
        if len(addresses) == DISCOVERED_MAX:
            break
    return tuple(addresses)


def candidates(configured: Iterable[Address], announced: Iterable[Address]) -> list[Address]:
    known: dict[tuple[str, int], Address] = {}
    for address in (*configured, *announced):
        known.setdefault((address.host, address.port), address)
    return list(known.values())


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
