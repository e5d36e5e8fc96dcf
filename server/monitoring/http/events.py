"""Serves `/streaming/events`, which sends the node's status once per second as server-sent events.

Each event is built once for all clients, and only while a client is connected. A client that stops reading is
disconnected by the usual write timeout. The kernel detects a client that disappears without closing its connection.
"""

import asyncio
import logging
import socket
import sys
from collections.abc import Callable, Iterator
from typing import Final

from server.monitoring.http.chunked import ResponseSender
from server.monitoring.http.exchange import HttpExchange, response_headers
from server.monitoring.http.limits import HttpLimits
from server.monitoring.response import EndpointResponse

logger = logging.getLogger(__name__)

TOO_MANY: Final = "503 too many concurrent clients of /streaming/events"
STOPPING: Final = "503 the server is shutting down"

CONTENT_TYPE: Final = "text/event-stream; charset=utf-8"

HEAD: Final = EndpointResponse(
    200,
    CONTENT_TYPE,
    (),
    (
        ("Cache-Control", "no-store"),
        ("X-Content-Type-Options", "nosniff"),
        ("X-Accel-Buffering", "no"),  # otherwise a reverse proxy would buffer the events
    ),
)


class EventStream:
    """Broadcasts events to all connected clients. `create_event` returns the next event as chunks of one-line JSON."""

    def __init__(self, create_event: Callable[[], Iterator[str]], sender: ResponseSender, limits: HttpLimits) -> None:
        self._create_event = create_event
        self._sender = sender
        self._limits = limits
        self._client_count = 0
        self._last = b""
        """The latest event, which a new client receives immediately; empty while no events are being generated."""
        self._next: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        """The future that all clients await for the next event. An empty result ends their responses."""
        self._producer: asyncio.Task[None] | None = None
        self._is_stopped = False

    async def send(self, exchange: HttpExchange) -> None:
        if self._is_stopped:
            return await exchange.send_text(503, STOPPING)
        if self._client_count >= self._limits.event_clients_max:
            return await exchange.send_text(503, TOO_MANY)
        self._client_count += 1
        try:
            exchange.keeps_alive = False
            await exchange.start(HEAD.status, response_headers(HEAD))
            if exchange.wants_body:
                _set_user_timeout(exchange.connection.socket, self._limits.write_s)
                await self._forward_events(exchange)
            return await exchange.finish()
        finally:
            self._client_count -= 1

    async def stop(self) -> None:
        self._is_stopped = True
        if self._producer is not None:
            self._producer.cancel()
            await asyncio.wait((self._producer,))
            if not self._next.done():  # the task was cancelled before it started
                self._next.set_result(b"")

    async def _forward_events(self, exchange: HttpExchange) -> None:
        if self._producer is None or self._producer.done():
            self._next = asyncio.get_running_loop().create_future()
            self._producer = asyncio.create_task(self._produce_events(), name="monitoring events")
        event = self._last or await asyncio.shield(self._next)
        while event:
            await exchange.write(event)
            event = await asyncio.shield(self._next)

    async def _produce_events(self) -> None:
        try:
            while self._client_count and not self._is_stopped:
                text = await self._sender.compose(self._create_event())
                self._last = f"data: {text}\n\n".encode()
                awaited, self._next = self._next, asyncio.get_running_loop().create_future()
                awaited.set_result(self._last)
                await asyncio.sleep(self._limits.event_s)
        except Exception:  # top level of the task; clients reconnect, which starts a new one
            logger.exception("failed to build a monitoring event")
        finally:
            self._last = b""
            self._next.set_result(b"")


def _set_user_timeout(connected: socket.socket, timeout_s: float) -> None:
    """Make the kernel drop the connection if sent data stays unacknowledged for `timeout_s` seconds.

    Otherwise a client that has disappeared would keep its connection for about 15 minutes.
    """
    if sys.platform == "linux":
        option = getattr(socket, "TCP_USER_TIMEOUT", 18)  # some of conda's Pythons lack the name
        connected.setsockopt(socket.IPPROTO_TCP, option, round(timeout_s * 1000))
