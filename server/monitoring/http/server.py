"""The HTTP server, which validates each request and passes it to the endpoint that `routes` selects (O300-O311).

Any method is answered like GET. Unlike the original, it rejects requests with a body, which no endpoint needs (O305).
"""

import asyncio
import logging
from collections.abc import Iterator
from typing import Final, Protocol

from aiohttp import hdrs, web

from server.monitoring import routes
from server.monitoring.console.page import Console
from server.monitoring.endpoints import health, idle_nats
from server.monitoring.endpoints.streaming import NOT_FOUND
from server.monitoring.node_status import NodeStatus, is_degraded
from server.monitoring.response import EndpointResponse
from server.monitoring.routes import Responder, Route

from .chunked import SUPPORTED_VERSIONS, ResponseSender, send, send_text
from .connections import Acceptor, HttpConnection
from .events import EventStream
from .limits import HttpLimits
from .listener import MonitoringPort
from .proxy import Child, ChildProxy

SHUTDOWN_TIMEOUT_S: Final = 0.1

logger = logging.getLogger(__name__)


class Endpoints(Protocol):
    """Supplies the content that the HTTP server sends, without blocking. `Monitoring` in `service.py` implements it."""

    def respond(self, path: str, query: str) -> EndpointResponse | None:
        """Return the response for a decoded path and an undecoded query, or None for a path outside `/streaming`."""

    async def metrics(self, query: str) -> EndpointResponse: ...

    def status(self) -> NodeStatus: ...

    def next_event(self) -> Iterator[str]:
        """Return the next event of `/streaming/events`, as the chunks of one line of JSON."""


class MonitoringServer:
    """Serves HTTP on `port`, which is already listening, from its construction until `stop`.

    Connections wait in the port's backlog until `accepting` is set. `child` is None with an external NATS server.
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
    ) -> None:
        self.port = port.number
        self._endpoints = endpoints
        self._base_path = routes.normalize_base_path(base_path)
        self._console = Console()
        self._proxy = None if child is None else ChildProxy(child, limits)
        self._sender = ResponseSender(limits)
        self._events = EventStream(endpoints.next_event, self._sender, limits)
        self._server = web.Server(self._handle, handler_cancellation=True)
        self._acceptor = Acceptor(port, self._server, accepting, limits)

    @property
    def connection_count(self) -> int:
        return self._acceptor.connection_count

    async def stop(self) -> None:
        """Close the port and all connections within about `HttpLimits.stop_s`. This method is idempotent."""
        await self._events.stop()  # event responses never finish on their own
        await self._acceptor.close()
        await self._server.shutdown(SHUTDOWN_TIMEOUT_S)
        if self._proxy is not None:
            await self._proxy.close()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one request. The response is sent here, not by aiohttp, so that this server's timeouts cover it."""
        connection = request.protocol
        assert isinstance(connection, HttpConnection)
        connection.begin_response()
        if request.body_exists:
            connection.ignore_rest()
        try:
            return await self._validate_and_route(request)
        except ConnectionError:
            raise  # aiohttp closes the connection: the client disconnected, or must see that the body is incomplete
        except TimeoutError:
            raise ConnectionResetError("the client reads too slowly") from None
        except Exception as error:  # top level of the request
            logger.exception("monitoring request failed: path=%s", request.raw_path.partition("?")[0])
            if request.writer.output_size:
                raise ConnectionResetError("the request failed after part of the response was sent") from error
            return await send_text(request, 500, "500 internal server error: see the server's log")
        finally:
            connection.end_response()

    async def _validate_and_route(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.version not in SUPPORTED_VERSIONS:
            return await send_text(request, 505, "505 HTTP version not supported: use HTTP/1.0 or HTTP/1.1")
        if request.method == hdrs.METH_CONNECT:  # a successful response would open a tunnel
            return await send_text(request, 405, "405 method not allowed: use GET or HEAD", (("Allow", "GET, HEAD"),))
        if request.body_exists:
            return await send_text(request, 413, "413 requests with a body are not accepted")
        route = routes.route(request.raw_path, base_path=self._base_path, has_child=self._proxy is not None)
        if route is None:
            return await send_text(request, 400, "400 the request has no path")
        return await self._send_route(request, route)

    async def _send_route(self, request: web.BaseRequest, route: Route) -> web.StreamResponse:
        match route.responder:
            case Responder.STREAMING:
                return await self._sender.send_response(request, lambda: self._streaming(route.path, route.query))
            case Responder.METRICS:
                result = await self._endpoints.metrics(route.query)
                return await self._sender.send_response(request, lambda: result)
            case Responder.CONSOLE:
                result = self._console.respond(request.headers.get(hdrs.IF_NONE_MATCH, ""))
            case Responder.HEALTH:
                result = health.respond(route.query, self._endpoints.status())
            case Responder.CHILD if route.path == self._base_path + routes.HEALTH and is_degraded(
                self._endpoints.status()
            ):
                # The NATS server would answer "ok" (O602). The HTTP status is the same, so probes see no difference.
                result = health.respond("", self._endpoints.status())
            case Responder.EVENTS:
                return await self._events.send(request)
            case Responder.CHILD:
                assert self._proxy is not None
                return await self._proxy.send(request, route.path, route.query)
            case Responder.EXTERNAL:
                result = idle_nats.respond(route.path.removeprefix(self._base_path), self._endpoints.status().server_id)
        return await send(request, result, "".join(result.body))

    def _streaming(self, path: str, query: str) -> EndpointResponse:
        response = self._endpoints.respond(path, query)
        return response or EndpointResponse(404, "text/plain; charset=utf-8", [NOT_FOUND + "\n"])
