"""Chooses libpq's connection parameters so that a data source means what it does to lib/pq, the original's driver."""

import os
import ssl
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from .dialect import CONNECT_TIMEOUT_S, KEEPALIVE_S
from .source import DataSource

_SYSTEM: Final = "system"
"""The value of `sslrootcert` that selects OpenSSL's default CAs. libpq accepts it only with `verify-full`."""

_CA_BUNDLES: Final = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem")
"""The usual files with the system's CAs, for a Python whose OpenSSL knows only a directory, or nothing."""

_NO_FILE: Final = f"{os.devnull}/none"


def connection_arguments(source: DataSource) -> dict[str, str | int]:
    """Return the libpq connection parameters, with the Go driver's defaults where they differ from libpq's."""
    arguments: dict[str, str | int] = {
        "gssencmode": "disable",
        "keepalives_idle": KEEPALIVE_S,
        "keepalives_interval": KEEPALIVE_S,
        **source.arguments,
        "client_encoding": "UTF8",  # regardless of the database's encoding, as in the Go driver
    }
    if "PGHOST" not in os.environ and "hostaddr" not in arguments and "service" not in arguments:
        arguments.setdefault("host", "localhost")
    if not _given(arguments, "sslmode"):
        # A service's file takes precedence over the variable, and may name another CA.
        uses_system_cas = _given(arguments, "sslrootcert") == _SYSTEM and not _given(arguments, "service")
        arguments["sslmode"] = "verify-full" if uses_system_cas else "require"
    if "PGTARGETSESSIONATTRS" not in os.environ:  # with several hosts, find the current primary
        arguments.setdefault("target_session_attrs", "read-write")
    if "PGCONNECT_TIMEOUT" not in os.environ or source.read_timeout_s is not None:
        arguments.setdefault("connect_timeout", max(1, round(source.read_timeout_s or CONNECT_TIMEOUT_S)))

    if _given(arguments, "service"):  # its file may name certificates, which parameters would override
        return arguments
    if not _given(arguments, "sslcert") and _is_hidden(_default_file("postgresql.crt")):
        # libpq does without a certificate that is missing, but fails if it cannot look, as under systemd's ProtectHome.
        arguments["sslcert"] = _NO_FILE
    if _needs_system_cas(arguments):
        # Anyone can get a certificate from a public CA, so the host name must be checked even for verify-ca.
        arguments |= {"sslmode": "verify-full", "sslrootcert": _system_cas()}
    return arguments


def _given(arguments: Mapping[str, str | int], name: str) -> str:
    """Return the value of a parameter, or else of its environment variable, or else an empty string."""
    return str(arguments.get(name, os.environ.get(f"PG{name.upper()}", "")))


def _needs_system_cas(arguments: Mapping[str, str | int]) -> bool:
    """Return whether to name the system's CAs. With any CA file, libpq would verify even for `sslmode=require`."""
    mode = _given(arguments, "sslmode")
    if named := _given(arguments, "sslrootcert"):
        return named == _SYSTEM and mode == "verify-full"
    has_default = os.path.exists(_default_file("root.crt"))  # noqa: PTH110  ignores all errors, as libpq does
    return mode in ("verify-ca", "verify-full") and not has_default


def _system_cas() -> str:
    """Return the `sslrootcert` for the system's CAs. psycopg's own OpenSSL finds them only through the variables."""
    if os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR"):
        return _SYSTEM
    return ssl.get_default_verify_paths().cafile or next(filter(os.path.exists, _CA_BUNDLES), _SYSTEM)


def _default_file(name: str) -> Path:
    """Return the path at which libpq looks for a file that no parameter names."""
    if sys.platform == "win32":
        return Path(os.environ.get("APPDATA", ""), "postgresql", name)
    import pwd  # noqa: PLC0415  Windows lacks it

    try:
        return Path(os.environ.get("HOME") or pwd.getpwuid(os.geteuid()).pw_dir, ".postgresql", name)
    except KeyError:  # a container's user may have no account
        return Path(_NO_FILE)


def _is_hidden(file: Path) -> bool:
    """Return whether a directory's permissions keep this process from finding out if the file exists."""
    try:
        file.stat()
    except OSError as error:
        return isinstance(error, PermissionError)
    return False
