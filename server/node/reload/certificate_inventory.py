"""Lists the certificates and NATS credentials that this node uses, for monitoring (O1102, O1103).

A listener uses what it has loaded, whatever its files contain by now. An outgoing connection reads its files at each
attempt, so for it the content on disk counts.
"""

import asyncio
import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from server.config.models.model import Options
from server.errors import OptionError
from server.monitoring.certificates import CA, CERTIFICATE, JWT, ROUTES, FileInUse
from server.monitoring.periodic import Periodic
from server.nats import validity
from server.nats.credentials import CREDENTIALS_KEY, KeyFile
from server.nats.pem_files import named_files, read_all
from server.node.reload.reloader import Reloader
from server.runtime.background import start_in_thread

INTERVAL_S: Final = 5.0

_SQL: Final = "sql"
_KINDS: Final = {"cert_file": CERTIFICATE, "ca_file": CA}
_USES: Final = {"tls": "clients", "cluster": ROUTES, "leaf": "leafnodes", "ws": "websocket"}
"""The name of a use, where it differs from the section of the NATS settings."""

_POSTGRES_FILES: Final = (
    (CERTIFICATE, "sslcert", "PGSSLCERT", "postgresql.crt"),
    (CA, "sslrootcert", "PGSSLROOTCERT", "root.crt"),
)
"""The kind, parameter, environment variable and default name of each file that libpq reads."""


class CertificateInventory:
    """Knows the files in use. It runs in the background only if an outgoing connection has any."""

    def __init__(self, reloader: Reloader) -> None:
        self._reloader = reloader
        self._of_connections: list[FileInUse] = []
        self._of_nats: list[FileInUse] = []
        self._of_nats_built_from: Options | None = None
        """The options for which `_of_nats` is cached, because NATS settings can list thousands of users."""
        self._configured = connection_files(reloader.options, os.environ)  # a reload cannot change these names
        self._reads = Periodic("check of certificates", self.read)

    def start(self) -> None:
        if self._configured:
            self._reads.start(0)

    async def stop(self) -> None:
        await self._reads.stop()

    def files(self) -> list[FileInUse]:
        """Return the files in use, without any I/O."""
        files = [*self._nats_files(), *self._of_connections]
        port = self._reloader.monitoring
        path = self._reloader.options.https_cert
        if port is not None and path in port.tls_files:
            files.append(FileInUse("monitoring", CERTIFICATE, path, port.tls_files[path].periods))
        return files

    def _nats_files(self) -> list[FileInUse]:
        child = self._reloader.nats.child
        if child is None or not child.tls_files:
            return []

        options = self._reloader.options
        if self._of_nats_built_from is not options:
            self._of_nats = listener_files(options.nats_settings)
            self._of_nats_built_from = options
        loaded = child.tls_files
        return [
            replace(file, periods=content.periods, lacks_client_auth=content.lacks_client_auth)
            for file in self._of_nats
            if (content := loaded.get(file.path))
        ]

    async def read(self) -> float:
        """Read the files of outgoing connections, and return the seconds until that is due again."""
        self._of_connections = await asyncio.wrap_future(start_in_thread(lambda: read_periods(self._configured)))
        return INTERVAL_S


def listener_files(settings: Mapping[str, object]) -> list[FileInUse]:
    """Return the certificate and CA files of the embedded NATS server, without their periods."""
    return [
        FileInUse(_USES.get(file.section, file.section), _KINDS[file.key], file.path)
        for file in dict.fromkeys(named_files(settings))
        if file.key in _KINDS
    ]


def connection_files(options: Options, environment: Mapping[str, str]) -> list[FileInUse]:
    """Return the files of the connections to NATS and the database, without their periods."""
    tls = options.client_tls
    files = [FileInUse("nats", CERTIFICATE, tls.cert), FileInUse("nats", JWT, options.credentials)]
    if not tls.skip_verify:
        files.append(FileInUse("nats", CA, tls.ca))
    if options.jetstream.is_used:
        files.append(FileInUse("jetstream", JWT, options.jetstream.credentials))
    if options.store == "SQL":
        files += _sql_files(options, environment)
    return [file for file in files if file.path]


def _sql_files(options: Options, environment: Mapping[str, str]) -> Iterator[FileInUse]:
    source = options.sql.data_source()
    if source.driver == "mysql":
        if source.tls == "true":
            yield FileInUse(_SQL, CA, environment.get("SSL_CERT_FILE", ""))
    elif source.arguments.get("sslmode", environment.get("PGSSLMODE")) != "disable":
        for kind, parameter, variable, name in _POSTGRES_FILES:
            default = os.path.expanduser(f"~/.postgresql/{name}")  # noqa: PTH111  Path raises if there is no home
            yield FileInUse(_SQL, kind, str(source.arguments.get(parameter) or environment.get(variable) or default))


def read_periods(files: list[FileInUse]) -> list[FileInUse]:
    """Return the files that can expire, with their current periods. This blocks."""
    found = []
    for file in files:
        if file.use == _SQL and not os.path.exists(file.path):  # noqa: PTH110  ignores all errors
            continue  # libpq's files are optional
        if file.kind != JWT:
            found.append(replace(file, periods=read_all([file.path])[file.path].periods))
            continue

        try:
            if period := validity.of_jwt(KeyFile(file.path, CREDENTIALS_KEY).read().jwt):
                found.append(replace(file, periods=(period,)))
        except OptionError, ValueError:
            found.append(file)
    return found
