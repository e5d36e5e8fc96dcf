"""Opens the monitoring port, and loads its TLS certificate (O300, O302)."""

import asyncio
import socket
import ssl
from dataclasses import dataclass
from pathlib import Path
from socket import socket as Socket  # noqa: N812  a field below hides the module
from typing import Self

from server.errors import ServerError
from server.nats.embedded.command import join
from server.nats.pem_files import PemFile, read_all
from stan_common.tls import load_certificate

from .binding import BACKLOG, WILDCARDS, bind, bind_error, go_error_text


class MonitorCertificateError(ServerError):
    """The certificate or private key of the HTTPS port cannot be used."""

    def __init__(self, cert_file: str, key_file: str, reason: str) -> None:
        super().__init__(f"can't use certificate {cert_file!r} with key {key_file!r} for HTTPS monitoring: {reason}")
        self.cert_file = cert_file
        self.key_file = key_file
        self.reason = reason


class HttpsContext(ssl.SSLContext):
    """The TLS context of the monitoring port."""

    files: dict[str, PemFile]
    """The certificate and key files by path, as they were when this context loaded them."""


def tls_context(cert_file: str, key_file: str) -> HttpsContext:
    """Return the TLS context of the HTTPS port. Client certificates are not required, even with `--tlsverify` (O302).

    Raises MonitorCertificateError, which names the files and the reason.
    """
    for path in (cert_file, key_file):
        try:
            Path(path).read_bytes()
        except OSError as error:  # OpenSSL's error would not name the unreadable file
            raise MonitorCertificateError(cert_file, key_file, f"{path}: {go_error_text(error)}") from error
    context = HttpsContext(ssl.PROTOCOL_TLS_SERVER)
    context.files = read_all((cert_file, key_file))
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        load_certificate(context, cert_file, key_file, password="")  # otherwise OpenSSL prompts for one
    except ssl.SSLError as error:
        reason = error.reason or "not a PEM certificate and key, or the key is password-protected"
        raise MonitorCertificateError(cert_file, key_file, reason.replace("_", " ").lower()) from error
    return context


@dataclass(slots=True)
class MonitoringPort:
    """The monitoring socket. It is bound early, so that startup fails before any other work if the port is in use."""

    host: str
    socket: socket.socket
    ssl_context: HttpsContext | None
    is_listening: bool = False

    @classmethod
    async def bind(cls, host: str, port: int, ssl_context: HttpsContext | None) -> Self:
        """Bind a socket to `host` and `port` without listening yet. Raises MonitorPortError."""
        if host in WILDCARDS:
            return cls(host, bind(host, port), ssl_context)
        return cls(host, await asyncio.to_thread(bind, host, port), ssl_context)

    @property
    def number(self) -> int:
        """The actual port number, even if a random one was requested."""
        return int(self.socket.getsockname()[1])

    @property
    def tls_files(self) -> dict[str, PemFile]:
        return {} if self.ssl_context is None else self.ssl_context.files

    @property
    def url(self) -> str:
        return f"{self._scheme}://{join(self.host, self.number)}"

    @property
    def local_url(self) -> str:
        """A URL that a browser on this machine can open, which it cannot do with a wildcard address."""
        if self.host not in WILDCARDS:
            return self.url
        host = "127.0.0.1" if self.ssl_context is None else "localhost"  # certificates rarely name an IP address
        return f"{self._scheme}://{join(host, self.number)}"

    @property
    def startup_log_line(self) -> str:
        """The startup log line for the port, worded as the NATS server words it (O204)."""
        return f"Starting {self._scheme} monitor on {join(self.host, self.number)}"

    @property
    def _scheme(self) -> str:
        return "http" if self.ssl_context is None else "https"

    def admits(self, accepted: Socket) -> bool:  # noqa: ARG002  a TCP port is open to everyone
        """Return whether the peer of an accepted connection may send requests."""
        return True

    def listen(self) -> None:
        """Start listening. Raises MonitorPortError if another socket has started listening on the port since `bind`."""
        try:
            self.socket.listen(BACKLOG)
        except OSError as error:
            raise bind_error(self.host, self.number, error) from error
        self.is_listening = True
