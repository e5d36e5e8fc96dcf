"""Parses data source names (DSNs) in the formats of the Go drivers (O563, O564). Pure.

Operators keep the DSN that they used with the original, and this module converts it to keyword arguments for the Python
drivers. Parameters that affect only a Go driver's internals, such as `parseTime` and `loc`, are ignored.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Literal, Self
from urllib.parse import unquote, unquote_plus

from stan_common.go_text import SECOND_NS, parse_duration, quote
from store.errors import SourceError

Driver = Literal["mysql", "postgres"]
Tls = Literal["false", "true", "skip-verify", "preferred"]

DRIVERS: Final[tuple[Driver, ...]] = ("mysql", "postgres")


@dataclass(frozen=True, slots=True)
class DataSource:
    """A parsed data source: the address, credentials and settings of a database. Its `repr` is safe to log."""

    driver: Driver
    place: str
    """The names of the database and its server, without credentials, for use in messages."""
    arguments: Mapping[str, str | int] = field(repr=False)
    """Keyword arguments for the driver's `connect` function."""
    variables: Mapping[str, str] = field(repr=False)
    """Session variables that are set on each connection, exactly as given."""
    tls: Tls = "false"
    """The TLS mode for MySQL. PostgreSQL takes its TLS settings from `arguments`."""
    allows_clear_text: bool = False
    """Whether MySQL gets the password as clear text if it asks for that."""
    read_timeout_s: float | None = None
    write_timeout_s: float | None = None

    @property
    def for_reading(self) -> Self:
        """Return a copy of these connection settings that may also connect to a read-only PostgreSQL standby.

        Settings with several hosts are returned unchanged, and still select the writable host.
        """
        if self.driver != "postgres" or "," in f"{self.arguments.get('host')}{self.arguments.get('hostaddr')}":
            return self
        return replace(self, arguments={"target_session_attrs": "any", **self.arguments})


def parse_source(driver: str, text: str) -> DataSource:
    """Parse the data source `text` for one of `DRIVERS`. Raises SourceError, with the Go driver's text if any."""
    match driver:
        case "mysql":
            return _parse_mysql(text)
        case "postgres":
            return _parse_postgres(text)
    raise SourceError(f"sql: unknown driver {quote(driver)} (forgotten import?)")


MYSQL_PORT: Final = 3306
MYSQL_SOCKET: Final = "/tmp/mysql.sock"  # noqa: S108  the Go driver's default

_NETWORKS: Final = ("ip", "ip4", "ip6", "udp", "udp4", "udp6", "unixgram", "unixpacket")
"""Protocols in a MySQL DSN that Go accepts but this server does not. Errors may quote these, as they are no secret."""

_GO_MYSQL_PARAMETERS: Final = frozenset(
    [
        "allowAllFiles",
        "allowFallbackToPlaintext",
        "allowNativePasswords",
        "allowOldPasswords",
        "charset",
        "checkConnLiveness",
        "clientFoundRows",
        "collation",
        "columnsWithAlias",
        "compress",
        "connectionAttributes",
        "interpolateParams",
        "loc",
        "maxAllowedPacket",
        "multiStatements",
        "parseTime",
        "rejectReadOnly",
        "serverPubKey",
        "timeTruncate",
        "tinyInt1IsBool",
    ]
)
"""Ignored parameters of the Go driver. The character set is always utf8mb4, and the server's packet size applies."""


def _parse_mysql(text: str) -> DataSource:
    """Parse `[user[:password]@][protocol[(address)]]/database[?name=value&…]`. The password can contain anything."""
    head, slash, tail = text.rpartition("/")
    if not slash:
        raise SourceError("invalid DSN: missing the slash separating the database name")
    credentials, _, server = head.rpartition("@")
    user, _, password = credentials.partition(":")
    name, _, query = tail.partition("?")
    has_address = bool(credentials) and server.endswith(")")
    if "@" in (name if has_address else tail):  # the slash was in the password, which must not be shown or resolved
        raise SourceError("invalid DSN: missing the slash separating the database name")
    database = unquote(name)
    parameters = dict(item.split("=", 1) for item in query.split("&") if "=" in item)
    arguments: dict[str, str | int] = {"user": user, "password": password, "database": database}
    address = _mysql_address(server)
    arguments |= address
    shown = address.get("unix_socket") or f"{address['host']}:{address['port']}"
    if any(name.lower() == "password" for name in parameters):  # SET password=… would change the user's password
        raise SourceError(
            "invalid DSN: the password must precede the address, as in user:password@tcp(host:port)/database"
        )
    connect_timeout_s = _seconds(parameters.pop("timeout", "0"))
    if connect_timeout_s is not None:
        arguments["connect_timeout"] = max(1, round(connect_timeout_s))
    return DataSource(
        driver="mysql",
        place=f"mysql database {quote(database)} at {shown}",
        arguments=arguments,
        tls=_mysql_tls(parameters.pop("tls", "false")),
        allows_clear_text=_mysql_bool(parameters.pop("allowCleartextPasswords", "false")),
        read_timeout_s=_seconds(parameters.pop("readTimeout", "0")),
        write_timeout_s=_seconds(parameters.pop("writeTimeout", "0")),
        variables={name: unquote_plus(value) for name, value in parameters.items() if name not in _GO_MYSQL_PARAMETERS},
    )


def _mysql_bool(value: str) -> bool:
    if value.lower() not in ("1", "true", "0", "false"):
        raise SourceError(f"invalid bool value: {value}")
    return value.lower() in ("1", "true")


def _mysql_tls(value: str) -> Tls:
    match value.lower():
        case "1" | "true":
            return "true"
        case "" | "0" | "false":
            return "false"
        case "skip-verify" | "preferred" as name:
            return name
    raise SourceError(f"invalid value / unknown config name: {value}")


def _mysql_address(server: str) -> dict[str, str | int]:
    protocol, parenthesis, address = server.partition("(")
    if parenthesis and not address.endswith(")"):
        unescaped = ")" in address
        raise SourceError(
            "invalid DSN: did you forget to escape a param value?"
            if unescaped
            else "invalid DSN: network address not terminated (missing closing brace)"
        )
    address = address.removesuffix(")")
    match protocol or "tcp":
        case "unix":
            return {"unix_socket": address or MYSQL_SOCKET}
        case "tcp" | "tcp4" | "tcp6":
            host, port = _host_and_port(address)
            return {"host": host or "127.0.0.1", "port": _port(port) if port else MYSQL_PORT}
    shown = quote(protocol) if protocol in _NETWORKS else "[REDACTED]"  # it may be part of the credentials
    raise SourceError(
        f"default addr for network {shown} unknown: expected user:password@tcp(host:port)/database"
        " or user:password@unix(/path)/database"
    )


_LIBPQ: Final = frozenset(
    [
        "application_name",
        "channel_binding",
        "client_encoding",
        "connect_timeout",
        "dbname",
        "fallback_application_name",
        "gssdelegation",
        "gssencmode",
        "gsslib",
        "host",
        "hostaddr",
        "keepalives",
        "keepalives_count",
        "keepalives_idle",
        "keepalives_interval",
        "krbsrvname",
        "load_balance_hosts",
        "options",
        "passfile",
        "password",
        "port",
        "require_auth",
        "requirepeer",
        "service",
        "ssl_max_protocol_version",
        "ssl_min_protocol_version",
        "sslcert",
        "sslcertmode",
        "sslcrl",
        "sslcrldir",
        "sslkey",
        "sslmode",
        "sslnegotiation",
        "sslpassword",
        "sslrootcert",
        "sslsni",
        "target_session_attrs",
        "tcp_user_timeout",
        "user",
    ]
)
"""The connection parameters of libpq. Any other parameter is a session setting, as in the Go driver."""

_GO_POSTGRES_PARAMETERS: Final = frozenset(("binary_parameters", "disable_prepared_binary_result", "krbspn"))
"""Ignored parameters, which affect only the internals of the Go driver, or Kerberos, which the original lacks."""

_LIBPQ_ITEM = re.compile(
    r"\s*([A-Za-z_][\w.$]*)\s*="
    r"(?:\s++(?![A-Za-z_][\w.$]*\s*=))?"  # spaces may precede the value, which is empty if another pair follows
    r"(?:'((?:[^'\\]|\\.)*)'(?=\s|$)|((?!')(?:[^\s\\]|\\.)*))",
    re.DOTALL,
)

_URL_SERVER = re.compile(r"(?:\[[^\]]*\]|[\w.%~-]*)(?::[0-9]*)?")


def _parse_postgres(text: str) -> DataSource:
    """Parse `name=value …` pairs or a URL. Missing values come from the environment (`PGHOST`, `PGPASSWORD`, …)."""
    is_url = text.startswith(("postgres://", "postgresql://"))
    given = _postgres_url(text) if is_url else _postgres_items(text)
    if "database" in given:  # the Go driver sends it in the startup packet, where it selects the database
        given.setdefault("dbname", given.pop("database"))
    if given.get("sslinline") != "true":  # the Go driver ignores any other value
        given.pop("sslinline", None)
    limits: dict[str, float | None] = {}
    for name in [name for name in given if name.lower() in ("readtimeout", "writetimeout")]:
        kind = "readTimeout" if name.lower() == "readtimeout" else "writeTimeout"
        try:
            limits[kind] = _seconds(given.pop(name))
        except SourceError as error:
            raise SourceError(f"unable to parse {kind}: {error}") from None
    arguments: dict[str, str | int] = {name: value for name, value in given.items() if name in _LIBPQ}
    if "port" in arguments:
        for port in str(arguments["port"]).split(","):
            _port(port)
    server = " at " + ":".join(str(arguments[name]) for name in ("host", "port") if name in arguments)
    return DataSource(
        driver="postgres",
        place=f"postgres database {quote(given.get('dbname', ''))}{server.removesuffix(' at ')}",
        arguments=arguments,
        read_timeout_s=limits.get("readTimeout"),
        write_timeout_s=limits.get("writeTimeout"),
        variables={name: value for name, value in given.items() if name not in _LIBPQ | _GO_POSTGRES_PARAMETERS},
    )


def _postgres_items(text: str) -> dict[str, str]:
    items: dict[str, str] = {}
    position, end = 0, len(text.rstrip())
    while position < end:
        match = _LIBPQ_ITEM.match(text, position)
        if match is None:  # the unparsed text is not shown, because it may be part of a password
            raise SourceError(
                "invalid connection string: expected space-separated name=value pairs; quote values that contain spaces"
            )
        name, quoted, plain = match.groups()
        items[name] = re.sub(r"\\(.)", r"\1", quoted if quoted is not None else plain, flags=re.DOTALL)
        position = match.end()
    return items


def _postgres_url(text: str) -> dict[str, str]:
    """Parse `postgres://user:password@host:port,host:port/database?name=value` into libpq parameters.

    Every component is optional and percent-encoded.
    """
    rest, _, query = text.partition("://")[2].partition("?")
    authority, _, database = rest.partition("/")
    credentials, _, servers = authority.rpartition("@")
    user, _, password = credentials.partition(":")
    items = [item.partition("=") for item in query.split("&") if item]
    if not (
        all(_URL_SERVER.fullmatch(server) for server in servers.split(","))
        and all(equals and "@" not in (name if name in _LIBPQ else name + value) for name, equals, value in items)
        and not re.search("[/@]", database)
    ):  # the invalid text is not shown, because it may be part of a password
        raise SourceError(
            "invalid database URL: expected postgres://user:password@host:port/database, with / ? # and @ in a"
            " password written as %2F %3F %23 and %40"
        )
    addresses = [_host_and_port(server) for server in servers.split(",")]
    settings = {
        "user": user,
        "password": password,
        "dbname": database,
        "host": ",".join(host for host, _ in addresses),
        "port": ",".join(port for _, port in addresses),
    }
    settings = {name: unquote(value) for name, value in settings.items() if value.strip(",")}
    return settings | {unquote_plus(name): unquote_plus(value) for name, _, value in items}


def _host_and_port(address: str) -> tuple[str, str]:
    """Split `host`, `host:port`, `[IPv6]:port` or a bare IPv6 address into host and port. The port may be empty."""
    if address.startswith("["):
        host, _, port = address[1:].partition("]")
        return host, port.removeprefix(":")
    if address.count(":") > 1:
        return address, ""
    host, _, port = address.partition(":")
    return host, port


def _port(text: str) -> int:
    if not (text.isascii() and text.isdigit() and 0 < int(text[:6]) < 1 << 16):
        raise SourceError(f"invalid port {quote(text)}: it must be 1 to 65535")
    return int(text)


def _seconds(duration: str) -> float | None:
    """Parse a Go duration into seconds. Return None, meaning no timeout, if it is not positive."""
    try:
        value_ns = parse_duration(duration)
    except ValueError as error:
        raise SourceError(str(error)) from None
    return value_ns / SECOND_NS if value_ns > 0 else None
