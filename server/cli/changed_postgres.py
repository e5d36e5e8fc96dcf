"""The checks of `changed_defaults` for a PostgreSQL data source (O1540). They do not connect to the database."""

import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from psycopg import OperationalError

from server.config.units import quote
from server.errors import OptionError
from stan_common.file_checks import is_file
from store.sql.libpq import connection_arguments, settings_in_effect
from store.sql.source import DataSource

_HIDDEN_BY_UNIT: Final = ("/home", "/root", "/run/user")
"""The directories that systemd's `ProtectHome` hides from the server, but not from a `-t` in a shell."""


def check(source: DataSource, environ: Mapping[str, str]) -> Iterator[str]:
    """Yield the warnings for `source`. Raises OptionError if only the previous release can connect with it.

    That release needs the service file too, and the CA file of a mode that verifies. If one of those is missing, this
    is not the server's machine, and configurations may be tested without their secrets (O622).
    """
    try:
        settings = settings_in_effect(source.arguments)
    except OperationalError as error:
        yield f"the settings of the PostgreSQL service apply, but cannot be checked here: {str(error).strip()}"
        return

    named_mode = str(source.arguments.get("sslmode") or environ.get("PGSSLMODE", ""))
    ca = settings.get("sslrootcert", "system")
    needed_ca = named_mode.startswith("verify-") and ca != "system"
    if needed_ca and not os.access(ca, os.R_OK):
        yield f"PostgreSQL's certificate checks are stricter, but cannot be tested without sslrootcert {quote(ca)}"
        return

    try:
        mode = str(connection_arguments(source)["sslmode"])
    except OperationalError as error:
        raise OptionError(str(error), option="--sql_source") from None

    if "service" in settings:
        yield from _service(source, settings, environ, changed_mode="" if named_mode or mode == "require" else mode)
    if settings.get("gssencmode") == "require" and "gssencmode" not in source.arguments:
        yield "gssencmode=require of the service or of PGGSSENCMODE applies: remove it, or name it in the data source"
    if mode != "disable":
        yield from _hidden_files(settings, ("sslcrl",) if needed_ca else ("sslrootcert", "sslcrl"))


def _service(
    source: DataSource, settings: Mapping[str, str], environ: Mapping[str, str], *, changed_mode: str
) -> Iterator[str]:
    """Warn of the service's settings that the previous release overrode."""
    service = quote(settings["service"])
    if changed_mode and settings.get("sslmode") != "require":
        yield (
            f"the PostgreSQL service {service} connects with sslmode={changed_mode} instead of require:"
            " check that mode, and name it in the data source"
        )

    was_localhost = "PGHOST" not in environ and source.arguments.keys().isdisjoint(("host", "hostaddr", "service"))
    if was_localhost and (host := settings.get("host", "localhost")) != "localhost":
        yield (
            f"the service {service} in PGSERVICE connects to {quote(host)} instead of localhost:"
            " name the right host in the data source"
        )


def _hidden_files(settings: Mapping[str, str], names: tuple[str, ...]) -> Iterator[str]:
    """Warn of files that this process can read, although the server's user or unit may not."""
    for name in names:
        path = Path(settings.get(name, "")).resolve()
        if not is_file(path):
            continue
        if any(map(path.is_relative_to, _HIDDEN_BY_UNIT)) or not path.stat().st_mode & stat.S_IROTH:
            yield (
                f"the server does not start unless it can read {name} {quote(str(path))}:"
                " make it readable for the server's user, and keep it out of the home directories that the unit hides"
            )
