"""Sends log lines to a local or remote syslog receiver without ever blocking the caller (O195).

Lines are queued for a writer thread, which reconnects with exponential backoff when the connection is lost. Syslog has
no acknowledgements, so data that the kernel had accepted for a broken connection is lost.

The format is that of the original server's syslog library, which rsyslog and syslog-ng accept. It is `<pri>RFC 3339
time host tag[pid]: text` for a remote receiver and `<pri>Jan _2 15:04:05 tag[pid]: text` for a local one, followed by a
newline. A record with a traceback is sent as several messages.
"""

import io
import logging
import os
import selectors
import socket
import sys
import threading
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import Final
from urllib.parse import unquote, urlsplit

from server.errors import ConfigError
from server.runtime.logs.queued import QueuedHandler

TAG: Final = "nats-streaming-server"
"""The program name in each message. The original uses its executable's name, which here could be `__main__.py`."""

LOCAL_PATHS: Final = ("/dev/log", "/var/run/syslog", "/var/run/log")
"""The socket paths at which the local syslog receiver may listen. Source: Go, log/syslog."""

MESSAGE_MAX_BYTES: Final = 8 * 1024
"""The size at which a message is truncated. It is the default limit of receivers, which would split a longer one."""

CONNECT_TIMEOUT_S: Final = 5
"""The timeout for connecting to one address, in seconds. After startup, it delays only the writer thread."""

UNACKED_MAX_MS: Final = 60_000
"""The time without a TCP acknowledgement after which the receiver counts as down. The kernel would wait 15 minutes."""

BACKOFF_MIN_S: Final = 0.1
BACKOFF_MAX_S: Final = 5.0
"""The maximum delay between reconnect attempts, in seconds. The first attempt is immediate."""

STABLE_AFTER_MESSAGES: Final = 16
"""The number of messages after which a connection counts as stable, which resets the reconnect backoff."""

_POLL_S: Final = 0.2

_KERNEL: Final = 0 << 3
_DAEMON: Final = 3 << 3

_SEVERITIES: Final = (
    (logging.CRITICAL, 2),
    (logging.ERROR, 3),
    (logging.WARNING, 4),
    (logging.INFO, 5),
    (logging.DEBUG, 7),
)
"""The syslog severity for each log level: crit, err, warning, notice and debug. Source: O195."""
_SEVERITY_BELOW: Final = 5
"""The syslog severity for log levels below debug (trace lines). It is notice, as in the original server."""

_ELLIPSIS: Final = "..."
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


class LogTargetError(ConfigError):
    """The syslog address is invalid, or the receiver is unreachable (O195)."""


class SyslogNetwork(StrEnum):
    """The transport over which a syslog receiver is reached."""

    LOCAL = "local"
    UDP = "udp"
    TCP = "tcp"
    UNIX = "unix"


@dataclass(frozen=True, slots=True)
class SyslogAddress:
    """The address of a syslog receiver: `host` and `port` if it is remote, or else socket `paths` to try in order."""

    network: SyslogNetwork
    host: str = ""
    port: int = 0
    paths: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        if self.paths:
            return " or ".join(self.paths)
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def local() -> SyslogAddress:
    """Return the address of this machine's syslog receiver (O90)."""
    return SyslogAddress(SyslogNetwork.LOCAL, paths=LOCAL_PATHS)


def parse_remote(url: str) -> SyslogAddress:
    """Parse a syslog URL: `udp://host:port`, `tcp://host:port` or `unix:///path` (O91).

    Raises LogTargetError. The message never includes credentials from the URL.
    """
    try:
        parts = urlsplit(url)
        host, port, path = parts.hostname, parts.port, unquote(parts.path)
    except ValueError as error:
        raise LogTargetError(f"error connecting to syslog: invalid address: {error}") from None
    match parts.scheme:
        case "unix" if path and "\0" not in path:
            return SyslogAddress(SyslogNetwork.UNIX, paths=(path,))
        case "udp" | "tcp" if host and port:
            return SyslogAddress(SyslogNetwork(parts.scheme), host=host, port=port)
        case "unix" | "udp" | "tcp":
            text = (
                "error connecting to syslog: incomplete address, "
                "expected udp://host:port, tcp://host:port or unix:///path"
            )
        case _:
            text = f'error invalid network type: "{parts.scheme}"'
    raise LogTargetError(text)


class SyslogHandler(QueuedHandler):
    """A log handler that sends each line of a formatted record as one syslog message.

    The constructor connects, and raises LogTargetError if that fails. `is_utc` applies only to remote receivers,
    because timestamps for a local receiver are in local time and have no zone.
    """

    def __init__(self, receiver: SyslogAddress, *, is_utc: bool = False) -> None:
        try:
            self._link: _Link | None = _Link(receiver)
        except OSError as error:
            text = f"error connecting to syslog: {receiver.name}: {error.strerror or error}"
            raise LogTargetError(text) from error
        super().__init__("syslog receiver")
        self._receiver = receiver
        self._header = _Header(receiver, is_utc=is_utc)
        self._backoff_s = 0.0

    def _encode(self, record: logging.LogRecord) -> bytes:
        head = self._header.text(record.levelno, record.created)
        return b"".join([_message(head + line) for line in self.format(record).split("\n")])

    def _write(self, lines: bytes, _level: int) -> None:
        for message in io.BytesIO(lines):
            self._deliver(message)

    def _deliver(self, message: bytes) -> None:
        """Send `message`, reconnecting as often as necessary."""
        while not self._abandoned.is_set():
            try:
                if self._link is None:
                    self._link = _Link(self._receiver)
                self._link.send(message, self._abandoned)
            except OSError:
                if self._link is None and self._closing.is_set():
                    self._abandoned.set()
                self._close_destination()
                self._closing.wait(self._backoff_s)
                self._backoff_s = min(max(2 * self._backoff_s, BACKOFF_MIN_S), BACKOFF_MAX_S)
            else:
                return

    def _close_destination(self) -> None:
        link, self._link = self._link, None
        if link is not None:
            if link.sent_count >= STABLE_AFTER_MESSAGES:
                self._backoff_s = 0.0
            link.close()


class _Header:
    """Builds the header of a syslog message: priority, timestamp, host name and tag."""

    def __init__(self, receiver: SyslogAddress, *, is_utc: bool) -> None:
        self._facility = _DAEMON if receiver.network is SyslogNetwork.LOCAL else _KERNEL
        self._is_remote = not receiver.paths
        self._is_utc = is_utc
        self._origin = f"{TAG}[{os.getpid()}]"
        if self._is_remote:
            self._origin = f"{socket.gethostname() or 'localhost'} {self._origin}"

    def text(self, level: int, created_s: float) -> str:
        severity = next((severity for bound, severity in _SEVERITIES if level >= bound), _SEVERITY_BELOW)
        moment = datetime.fromtimestamp(created_s, tz=UTC)
        if not (self._is_remote and self._is_utc):
            moment = moment.astimezone()
        if self._is_remote:
            stamp = moment.isoformat(timespec="seconds").replace("+00:00", "Z")
        else:
            stamp = f"{_MONTHS[moment.month - 1]} {moment.day:2d} {moment:%H:%M:%S}"
        return f"<{self._facility | severity}>{stamp} {self._origin}: "


class _Link:
    """A connection to a syslog receiver. The constructor raises OSError if it cannot connect."""

    def __init__(self, receiver: SyslogAddress) -> None:
        self._socket = _connect(receiver)
        self._is_stream = self._socket.type == socket.SOCK_STREAM
        self.sent_count = 0

    def send(self, message: bytes, abandoned: threading.Event) -> None:
        """Pass all of `message` to the kernel. Raises OSError on failure, or if `abandoned` is set while blocked."""
        if self._is_stream and self._is_closed_by_peer():
            raise ConnectionResetError("the receiver has closed the connection")
        rest = memoryview(message)
        while rest:
            try:
                rest = rest[self._socket.send(rest) :]
            except BlockingIOError:
                if abandoned.is_set():
                    raise
                with selectors.DefaultSelector() as selector:
                    selector.register(self._socket, selectors.EVENT_WRITE)
                    selector.select(_POLL_S)
        self.sent_count += 1

    def close(self) -> None:
        self._socket.close()

    def _is_closed_by_peer(self) -> bool:
        """Return whether the receiver has closed the connection, in which case a write would succeed but be lost."""
        try:
            return self._socket.recv(4096) == b""  # receivers send no data, so any that arrives is discarded
        except BlockingIOError:
            return False


def _connect(receiver: SyslogAddress) -> socket.socket:
    """Connect to the first of the receiver's addresses that accepts. Raises the last OSError if none does."""
    reason = OSError("no address")
    for family, kind, address in _addresses(receiver):
        connection = socket.socket(family, kind)
        try:
            connection.settimeout(CONNECT_TIMEOUT_S)
            connection.connect(address)
            connection.setblocking(False)
            if receiver.network is SyslogNetwork.TCP:
                _enable_keepalive(connection)
        except OSError as error:
            connection.close()
            reason = error
        else:
            return connection
    raise reason


_Address = tuple[socket.AddressFamily, socket.SocketKind, str | tuple[object, ...]]


def _addresses(receiver: SyslogAddress) -> list[_Address]:
    """Return the socket addresses to try, in order. Raises OSError if the host name cannot be resolved."""
    match receiver.network:
        case SyslogNetwork.UDP | SyslogNetwork.TCP:
            kind = socket.SOCK_STREAM if receiver.network is SyslogNetwork.TCP else socket.SOCK_DGRAM
            try:
                resolved = socket.getaddrinfo(receiver.host, receiver.port, type=kind)
            except ValueError as error:  # a label of the host name is empty or too long
                raise OSError(str(error)) from None
            return [(family, kind, address) for family, _, _, _, address in resolved]
        case SyslogNetwork.LOCAL:
            kinds = (socket.SOCK_DGRAM, socket.SOCK_STREAM)
        case SyslogNetwork.UNIX:
            kinds = (socket.SOCK_STREAM, socket.SOCK_DGRAM)
    if sys.platform == "win32":
        raise OSError("there is no local syslog on Windows: use --remote_syslog")
    return [(socket.AF_UNIX, kind, path) for kind in kinds for path in receiver.paths]


def _enable_keepalive(connection: socket.socket) -> None:
    """Enable TCP keepalive and a user timeout, so that the kernel detects an unreachable receiver."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if sys.platform == "linux":
        option = getattr(socket, "TCP_USER_TIMEOUT", 18)  # some of conda's Pythons lack the name
        connection.setsockopt(socket.IPPROTO_TCP, option, UNACKED_MAX_MS)


def _message(text: str) -> bytes:
    data = text.encode("utf-8", "backslashreplace")
    if len(data) >= MESSAGE_MAX_BYTES:
        data = data[: MESSAGE_MAX_BYTES - 1 - len(_ELLIPSIS)].decode("utf-8", "ignore").encode() + _ELLIPSIS.encode()
    return data + b"\n"
