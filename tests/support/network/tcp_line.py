"""A TCP proxy in front of a server. A test can drop or delay data, cut the connections and refuse new ones."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import cycle
from types import TracebackType
from typing import Self

from tests.support.network.ports import HOST

READ_BYTES = 65536


class TcpLine:
    """A proxy that leads each new connection to the next of `ports`. Clients connect to `entrance`."""

    def __init__(self, *ports: int) -> None:
        self._ports = cycle(ports)
        self._listener = socket.create_server((HOST, 0))
        self.entrance = int(self._listener.getsockname()[1])
        self._sockets: list[socket.socket] = []
        self._lost: bytes | None = None
        """The data that the server has sent since `lose`, or None if data is being forwarded."""
        self._is_swallowing = False
        self._is_blocked = False
        self._is_holding = False
        self._changed = threading.Condition()
        self._threads = [threading.Thread(target=self._accept)]

    def __enter__(self) -> Self:
        self._threads[0].start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()
        self.cut()
        for thread in self._threads:
            thread.join()
        for one in (self._listener, *self._sockets):
            one.close()

    def lose(self) -> None:
        """Drop everything that the server sends from now on."""
        with self._changed:
            self._lost = b""

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Delay everything that the server sends until the `with` block ends."""
        self._is_holding = True
        try:
            yield
        finally:
            with self._changed:
                self._is_holding = False
                self._changed.notify_all()

    def swallow(self) -> None:
        """Drop everything that either side sends from now on."""
        with self._changed:
            self._is_swallowing = True

    def block(self) -> None:
        """Close all connections, and close new ones at once until `cut` is called."""
        with self._changed:
            self.cut()
            self._is_blocked = True

    def wait_lost(self, text: bytes, timeout_s: float) -> None:
        """Wait until the dropped data contains `text`."""
        with self._changed:
            assert self._changed.wait_for(lambda: text in (self._lost or b""), timeout_s), self._lost

    def cut(self) -> None:
        """Close all connections. New connections forward data normally."""
        with self._changed:
            for one in self._sockets:
                _end(one)
            self._lost, self._is_swallowing, self._is_blocked = None, False, False

    def _accept(self) -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                client, _ = self._listener.accept()
                with self._changed:
                    server = self._connect()
                    if server is None:
                        client.close()
                        continue
                    self._sockets += client, server
                for source, target in ((client, server), (server, client)):
                    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    thread = threading.Thread(target=self._lead, args=(source, target, source is server))
                    self._threads.append(thread)
                    thread.start()

    def _connect(self) -> socket.socket | None:
        """Connect to the server. Return None if it is down or the line is blocked."""
        with suppress(ConnectionError):
            return None if self._is_blocked else socket.create_connection((HOST, next(self._ports)))
        return None

    def _lead(self, source: socket.socket, target: socket.socket, is_servers: bool) -> None:
        with suppress(OSError):  # the connection was cut
            while data := source.recv(READ_BYTES):
                with self._changed:
                    self._changed.wait_for(lambda: not (is_servers and self._is_holding))
                    is_lost = is_servers and self._lost is not None
                    if is_lost:
                        self._lost = (self._lost or b"") + data
                        self._changed.notify_all()
                    is_lost |= self._is_swallowing
                if not is_lost:
                    target.sendall(data)
        _end(target)


def _end(one: socket.socket) -> None:
    with suppress(OSError):  # it is already closed
        one.shutdown(socket.SHUT_RDWR)
