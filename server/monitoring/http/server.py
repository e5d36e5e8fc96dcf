"""The HTTP server for this server's endpoints and the proxied endpoints of the NATS server (O300-O311)."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from aiohttp import web

from server.monitoring import routes
from server.monitoring.http.events import EventStream
from server.monitoring.response import EndpointResponse
from server.monitoring.source import Health

from .chunked import ResponseSender
from .connections import Acceptor
from .handler import HttpHandler
from .limits import HttpLimits
from .listener import MonitoringPort
from .proxy import ChildProxy

SHUTDOWN_TIMEOUT_S: Final = 0.1
"""Time that the handler tasks of closed connections have to finish at shutdown, in seconds."""


class MonitoringServer:
    """The HTTP server on one monitoring port. Its methods and callbacks run on the event loop and must not block.

    `respond` returns a `/streaming` response for a path and an undecoded query, and `metrics` returns the `/metrics`
    response for a query. `event` returns the next event of `/streaming/events`. `child_port` returns the current
    monitoring port of the embedded NATS server, or 0 if it is not running. `has_child` is false with an external NATS
    server.
    """

    def __init__(  # noqa: PLR0913  keyword-only arguments, with a single caller
        self,
        *,
        respond: Callable[[str, str], EndpointResponse | None],
        metrics: Callable[[str], Awaitable[EndpointResponse]],
        health: Callable[[], Health],
        event: Callable[[], Iterator[str]],
        has_child: bool,
        child_port: Callable[[], int],
        child_host: str = "127.0.0.1",
        base_path: str = "",
        limits: HttpLimits | None = None,
    ) -> None:
        self._respond = respond
        self._metrics = metrics
        self._health = health
        self._event = event
        self._has_child = has_child
        self._child_port = child_port
        self._child_host = child_host
        self._base_path = routes.normalize_base_path(base_path)
        self._limits = limits or HttpLimits()
        self._port = 0
        self._acceptor: Acceptor | None = None
        self._server: web.Server | None = None
        self._events: EventStream | None = None
        self._proxy: ChildProxy | None = None

    @property
    def port(self) -> int:
        """The port number that the server listens on; 0 before `start`."""
        return self._port

    @property
    def connection_count(self) -> int:
        return self._acceptor.connection_count if self._acceptor is not None else 0

    def start(self, port: MonitoringPort, accepting: asyncio.Event) -> None:
        """Serve on `port`, which is listening. Connections wait in its backlog until `accepting` is set."""
        assert self._acceptor is None, "start only once"
        self._port = port.number
        if self._has_child:
            self._proxy = ChildProxy(host=self._child_host, port=self._child_port, limits=self._limits)
        sender = ResponseSender(self._limits)
        self._events = EventStream(self._event, sender, self._limits)
        handler = HttpHandler(
            base_path=self._base_path,
            respond=self._respond,
            metrics=self._metrics,
            health=self._health,
            sender=sender,
            events=self._events,
            proxy=self._proxy,
        )
        self._server = web.Server(handler.handle, handler_cancellation=True)
        self._acceptor = Acceptor(
            port.socket, self._server, accepting, ssl_context=port.ssl_context, limits=self._limits
        )

    async def stop(self) -> None:
        """Close the port and all connections within about `stop_s`. This method is idempotent."""
        if self._events is not None:
            await self._events.stop()  # event responses never finish on their own
        if self._acceptor is not None:
            await self._acceptor.close()
        if self._server is not None:
            await self._server.shutdown(SHUTDOWN_TIMEOUT_S)
        if self._proxy is not None:
            await self._proxy.close()
