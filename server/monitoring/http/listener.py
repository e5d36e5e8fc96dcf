"""Binds the monitoring port, loads its TLS certificate, and defines the errors for both (O300, O302)."""

import asyncio
import os
import socket
import ssl
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from socket import socket as Socket  # noqa: N812  a field below hides the module
from typing import Final, Self

from server.config.nats_urls import PORT_RANDOM
from server.errors import ServerError
from server.nats.embedded.command import join
from server.nats.pem_files import PemFile, read_all
from stan_common.tls import load_certificate

from .limits import BACKLOG

WILDCARDS: Final = ("", "0.0.0.0", "::")  # noqa: S104  only compared with the configured host
"""Host values that mean all addresses, both IPv4 and IPv6, as in the original."""


class MonitorPortError(ServerError):
    """The server cannot listen on `host` and `port` (O302). The reason is worded as in the original."""

    def __init__(self, host: str, port: int, reason: str) -> None:
        super().__init__(f"can't listen to the monitor port: {reason}")
        self.host = host
        self.port = port
        self.reason = reason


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
            raise MonitorCertificateError(cert_file, key_file, f"{path}: {_go_error_text(error)}") from error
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
        return cls(host, await bind(host, port), ssl_context)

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
            raise _bind_error(self.host, self.number, error) from error
        self.is_listening = True


async def bind(host: str, port: int) -> socket.socket:
    """Return a socket bound to `host` and `port`. Port -1 selects a free port.

    A host name resolves to its first address, with IPv4 preferred over IPv6. Raises MonitorPortError.
    """
    number = 0 if port == PORT_RANDOM else port
    if host in WILDCARDS:
        return _bind_all_addresses(host, number)
    try:
        addresses = await asyncio.get_running_loop().getaddrinfo(host, number, type=socket.SOCK_STREAM)
    except OSError as error:
        raise MonitorPortError(host, port, f"listen tcp: lookup {host}: no such host") from error
    family, _, _, _, address = min(addresses, key=lambda info: info[0] != socket.AF_INET)
    return _bind_socket(host, number, family, (str(address[0]), number))


def _bind_all_addresses(host: str, number: int) -> socket.socket:
    if host != "::" and not socket.has_dualstack_ipv6():
        return _bind_socket(host, number, socket.AF_INET, ("", number))
    return _bind_socket(host, number, socket.AF_INET6, ("::", number), is_dual=socket.has_dualstack_ipv6())


def _bind_socket(
    host: str, number: int, family: int, address: tuple[str, int], *, is_dual: bool = False
) -> socket.socket:
    try:
        with ExitStack() as on_failure:
            bound = on_failure.enter_context(socket.socket(family))
            if os.name == "posix":  # on Windows the option would allow two servers on one port
                bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not is_dual)
            bound.bind(address)
            on_failure.pop_all()
    except OSError as error:
        raise _bind_error(host, number, error) from error
    bound.setblocking(False)
    return bound


def _bind_error(host: str, number: int, error: OSError) -> MonitorPortError:
    return MonitorPortError(host, number, f"listen tcp {join(host, number)}: bind: {_go_error_text(error)}")


def _go_error_text(error: OSError) -> str:
    return os.strerror(error.errno).lower() if error.errno else str(error)
