"""The HTTP server, which validates each request and passes it to the endpoint that `routes` selects (O300-O311).

Any method but CONNECT is answered like GET, and the body of a request is ignored (O305). The exception is the
request for a reload, which only the local socket accepts (O1235).
"""

import asyncio
import json
import logging
import socket
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from server.monitoring import routes
from server.monitoring.console.page import Console
from server.monitoring.endpoints import health, idle_nats
from server.monitoring.endpoints.jsonp import with_callback
from server.monitoring.endpoints.query import QueryError
from server.monitoring.endpoints.streaming import NOT_FOUND
from server.monitoring.node_status import NodeStatus, is_degraded
from server.monitoring.response import EndpointResponse, text_response
from server.monitoring.routes import Responder, Route
from server.protocol.local_socket import RELOAD_PATH, ReloadResult

from .chunked import ResponseSender
from .connections import Acceptor
from .events import EventStream
from .exchange import HttpExchange
from .limits import HttpLimits
from .listener import MonitoringPort
from .proxy import Child, ChildProxy

logger = logging.getLogger(__name__)

Reload = Callable[[], Awaitable[ReloadResult]]


class Endpoints(Protocol):
    """Supplies the content that the HTTP server sends, without blocking. `Monitoring` in `service.py` implements it."""

    def respond(self, path: str, query: str) -> EndpointResponse | None:
        """Return the response for a decoded path and an undecoded query, or None for a path outside `/streaming`."""

    def from_leader(self, path: str, query: str) -> AbstractAsyncContextManager[Callable[[], EndpointResponse]]:
        """Query the leader. Within the block, the function returns its response, or else this node's own."""

    async def metrics(self, query: str) -> EndpointResponse: ...

    async def search(self, query: str, text_hex: str) -> EndpointResponse:
        """Run one step of the console's search for the bytes in the header `Stan-Search`."""

    async def disk(self, query: str) -> EndpointResponse: ...

    def usage(self) -> Mapping[str, float]:
        """Return this process's share of the fields of `/varz`."""

    def status(self) -> NodeStatus: ...

    def next_event(self) -> Iterator[str]:
        """Return the next event of `/streaming/events`, as the chunks of one line of JSON."""


class MonitoringServer:
    """Serves HTTP on `port`, which is already listening, from its construction until `stop`.

    Connections wait in the port's backlog until `accepting` is set. `child` is None with an external NATS server.
    `reload` must be None unless the port checks who connects.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        port: MonitoringPort,
        accepting: asyncio.Event,
        *,
        child: Child | None,
        base_path: str,
        limits: HttpLimits,
        reload: Reload | None = None,
    ) -> None:
        self.port = port.number
        self._is_local = port.socket.family not in (socket.AF_INET, socket.AF_INET6)
        self._endpoints = endpoints
        self._reload = reload
        self._base_path = routes.normalize_base_path(base_path)
        self._console = Console()
        self._proxy = None if child is None else ChildProxy(child, limits)
        self._sender = ResponseSender(limits)
        self._events = EventStream(endpoints.next_event, self._sender, limits)
        self._acceptor = Acceptor(port, self._handle, accepting, limits)

    @property
    def connection_count(self) -> int:
        return self._acceptor.connection_count

    async def stop(self) -> None:
        """Close the port and all connections within about `HttpLimits.stop_s`. This method is idempotent."""
        await self._events.stop()  # event responses never finish on their own
        await self._acceptor.close()

    async def _handle(self, exchange: HttpExchange) -> None:
        """Respond to one request. An OSError aborts the connection, so that the client sees an incomplete response."""
        try:
            await self._validate_and_route(exchange)
        except QueryError as error:  # a lazily generated body may raise it before its first text
            await exchange.send_text(error.status, str(error))
        except ConnectionError, TimeoutError:
            raise
        except Exception as error:  # top level of the request
            logger.exception("monitoring request failed: path=%s", exchange.request.target.partition("?")[0])
            if exchange.has_started:
                raise ConnectionResetError("the request failed after part of the response was sent") from error
            await exchange.send_text(500, "500 internal server error: see the server's log")

    async def _validate_and_route(self, exchange: HttpExchange) -> None:
        request = exchange.request
        if request.error:  # not logged, or any client could flood the log
            return await exchange.send_text(int(request.error[:3]), request.error)
        if request.method == "CONNECT":  # a successful response would open a tunnel
            return await exchange.send_text(405, "405 method not allowed: use GET or HEAD", (("Allow", "GET, HEAD"),))
        if (request.method, request.target) == ("OPTIONS", "*"):  # a health check that needs no endpoint
            return await exchange.send(EndpointResponse(200, "text/plain; charset=utf-8", []), "")
        if self._reload is not None and (request.method, request.target) == ("POST", RELOAD_PATH):
            result = await self._reload()
            return await exchange.send(EndpointResponse(200, "application/json", []), json.dumps(result._asdict()))
        route = routes.route(request.target, base_path=self._base_path, has_child=self._proxy is not None)
        if route is None:
            return await exchange.send_text(400, "400 the request has no path")
        if routes.asks_leader(route):
            async with self._endpoints.from_leader(route.path, route.query) as create:
                return await self._sender.send_response(exchange, create)
        return await self._send_route(exchange, route)

    async def _send_route(self, exchange: HttpExchange, route: Route) -> None:  # noqa: C901  one case for each responder
        usage = self._endpoints.usage() if route.path == f"{self._base_path}/varz" else {}
        match route.responder:
            case Responder.STREAMING:
                return await self._sender.send_response(exchange, lambda: self._streaming(route.path, route.query))
            case Responder.METRICS | Responder.DISK:
                respond = self._endpoints.disk if route.responder is Responder.DISK else self._endpoints.metrics
                result = await respond(route.query)
                return await self._sender.send_response(exchange, lambda: result)
            case Responder.SEARCH:
                result = await self._endpoints.search(route.query, exchange.request.headers.get("stan-search", ""))
                return await self._sender.send_response(exchange, lambda: result)
            case Responder.CONSOLE:
                result = self._console.respond(exchange.request.headers.get("if-none-match", ""))
            case Responder.HEALTH:
                result = health.respond(route.query, self._endpoints.status())
            case Responder.CHILD if route.path == self._base_path + routes.HEALTH and is_degraded(
                self._endpoints.status()
            ):
                # The NATS server would answer "ok" (O602). The HTTP status is the same, so probes see no difference.
                result = health.respond("", self._endpoints.status())
            case Responder.EVENTS:
                return await self._events.send(exchange)
            case Responder.CHILD:
                assert self._proxy is not None
                return await self._proxy.send(exchange, route.path, route.query, usage)
            case Responder.REDIRECT:
                location = f"{route.path}?{route.query}" if route.query else route.path
                result = text_response(301, "Moved Permanently", (("Location", location),))
            case Responder.EXTERNAL:
                path = route.path.removeprefix(self._base_path)
                result = idle_nats.respond(path, self._endpoints.status().server_id, usage)
        result = with_callback(result, route.query)
        return await exchange.send(result, "".join(result.body))

    def _streaming(self, path: str, query: str) -> EndpointResponse:
        is_hidden = path == routes.DIRECTORY and not self._is_local
        response = None if is_hidden else self._endpoints.respond(path, query)
        return response or EndpointResponse(404, "text/plain; charset=utf-8", [NOT_FOUND + "\n"])
