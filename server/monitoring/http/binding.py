"""Binds the socket of the monitoring port (O300, O302). It needs no event loop, so it can run before that exists."""

import os
import socket
from contextlib import ExitStack
from typing import Final

from server.config.ports import PORT_RANDOM
from server.errors import ServerError
from server.nats.embedded.command import join

WILDCARDS: Final = ("", "0.0.0.0", "::")  # noqa: S104  only compared with the configured host
"""Host values that mean all addresses, both IPv4 and IPv6, as in the original."""

BACKLOG: Final = 512
"""Listen backlog: the number of connections that the kernel queues until they are accepted."""


class MonitorPortError(ServerError):
    """The server cannot listen on `host` and `port` (O302). The reason is worded as in the original."""

    def __init__(self, host: str, port: int, reason: str) -> None:
        super().__init__(f"can't listen to the monitor port: {reason}")
        self.host = host
        self.port = port
        self.reason = reason


def bind(host: str, port: int) -> socket.socket:
    """Return a socket bound to `host` and `port`. Port -1 selects a free port.

    A host name resolves to its first address, with IPv4 preferred over IPv6. That can block. Raises MonitorPortError.
    """
    number = 0 if port == PORT_RANDOM else port
    if host in WILDCARDS:
        return _bind_all_addresses(host, number)

    name = host.encode() if host.isascii() else host  # a str would load the IDNA codec
    try:
        addresses = socket.getaddrinfo(name, number, type=socket.SOCK_STREAM)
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
            bound = socket.socket(family)
            on_failure.callback(bound.close)  # in Python 3.15, `enter_context` imports the slow `inspect`
            if os.name == "posix":  # on Windows the option would allow two servers on one port
                bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not is_dual)
            bound.bind(address)
            on_failure.pop_all()
    except OSError as error:
        raise bind_error(host, number, error) from error
    bound.setblocking(False)
    return bound


def bind_error(host: str, number: int, error: OSError) -> MonitorPortError:
    return MonitorPortError(host, number, f"listen tcp {join(host, number)}: bind: {go_error_text(error)}")


def go_error_text(error: OSError) -> str:
    return os.strerror(error.errno).lower() if error.errno else str(error)
