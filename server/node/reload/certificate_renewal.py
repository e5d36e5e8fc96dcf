"""Loads renewed certificates into the listeners, if `reload_certificates` is set (O1100, O1101).

The configuration file is not read. Outgoing connections need no reload: they read their files at each attempt.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Final

from server import clock
from server.config.units import SECOND_NS, quote
from server.monitoring.certificates import why_invalid
from server.monitoring.periodic import Periodic
from server.nats.pem_files import PemFile, read_all
from server.node.reload.own_certificates import chain_paths
from server.node.reload.reloader import Reloader
from server.runtime.background import start_in_thread

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 5.0

SETTLE_S: Final = 1.01
"""Changed files must stay the same for this long, because a certificate and its key are rarely written at once.

It is not a whole number, which `Periodic` could shorten.
"""

RETRY_CHECKS: Final = 12
"""Rejected files are tried again after this many checks. nats-server logs an error for each attempt."""


class CertificateRenewal:
    """Watches the files of the embedded NATS server, or those of the HTTPS port.

    `loaded` returns the files as they were when last loaded. `load` loads them again, and returns an error or "".
    `chains` returns the paths of those that hold a listener's own certificate, as opposed to a key or CAs.
    """

    def __init__(
        self,
        name: str,
        loaded: Callable[[], Mapping[str, PemFile]],
        load: Callable[[], Awaitable[str]],
        chains: Callable[[], Collection[str]],
    ) -> None:
        self._name = name
        self._loaded = loaded
        self._load = load
        self._chains = chains
        self._seen: Mapping[str, PemFile] = {}
        self._checks_until_retry = 0
        self.error = ""
        """Why the files on disk could not replace the loaded ones. Empty once the two are the same."""
        self.checks = Periodic("check for renewed certificates", self.check)

    async def check(self) -> float:
        """Load the files if they have changed and settled. Return the number of seconds until the next check."""
        paths = list(self._loaded())
        current = await asyncio.wrap_future(start_in_thread(partial(read_all, paths))) if paths else {}
        has_settled = current == self._seen
        self._seen = current

        changed = {path: file for path, file in current.items() if file != self._loaded().get(path)}
        if not changed:
            self.error = ""
        elif not has_settled:
            self._checks_until_retry = 0
            return SETTLE_S
        elif self._checks_until_retry:
            self._checks_until_retry -= 1
        else:
            await self._replace(changed)
        return INTERVAL_S

    async def _replace(self, changed: Mapping[str, PemFile]) -> None:
        defect = self._find_defect(changed)
        error = defect or await self._load()
        names = ", ".join(changed)
        if not error:
            logger.info("Loaded renewed certificates for %s: %s", self._name, names)
            self.error = ""
            return

        if not defect:
            self._checks_until_retry = RETRY_CHECKS
        error = f"{error} (changed: {names})"
        if error != self.error:
            logger.warning("Keeping the old certificates for %s: %s", self._name, error)
        self.error = error

    def _find_defect(self, changed: Mapping[str, PemFile]) -> str:
        """Return why clients could not connect with these files, although the listener may accept them, or ""."""
        now_s = clock.now_ns() / SECOND_NS
        for path, file in changed.items():
            if file.error:
                return file.error
            # Only a chain's first certificate decides, because clients may have other intermediate CAs.
            if file.periods and path in self._chains() and (reason := why_invalid(file.periods[0], now_s)):
                return f"the certificate in {quote(path)} {reason}"
        return ""


def renewals_for(reloader: Reloader) -> list[CertificateRenewal]:
    child = reloader.nats.child
    port = reloader.monitoring

    def chains() -> list[str]:
        return chain_paths(reloader.options)

    renewals = []
    if child is not None:
        renewals.append(CertificateRenewal("NATS", lambda: child.tls_files, reloader.reload_nats_certificates, chains))
    if port is not None and port.tls_files:
        renewals.append(
            CertificateRenewal("monitoring", lambda: port.tls_files, reloader.reload_https_certificate, chains)
        )
    return renewals
