"""The HTTP server, which validates each request and passes it to the endpoint that `routes` selects (O300-O311).

Unlike the original, it rejects methods other than GET and HEAD, and requests with a body, because no endpoint needs
them (O305).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from aiohttp import hdrs, web

from server.monitoring import routes
from server.monitoring.console.page import Console
from server.monitoring.endpoints import health
from server.monitoring.endpoints.streaming import NOT_FOUND
from server.monitoring.node_status import Health, is_degraded
from server.monitoring.response import EndpointResponse
from server.monitoring.routes import Responder, Route

from .chunked import SUPPORTED_VERSIONS, ResponseSender, send, send_text
from .connections import Acceptor, HttpConnection
from .events import EventStream
from .limits import HttpLimits
from .listener import MonitoringPort
from .proxy import ChildProxy

SHUTDOWN_TIMEOUT_S: Final = 0.1
"""Time that the handler tasks of closed connections have to finish at shutdown, in seconds."""

logger = logging.getLogger(__name__)

EXTERNAL: Final = "404 page not found: the NATS server is external, so use its own monitoring port"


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


class HttpHandler:
    """The request handler for all endpoints of the monitoring port. `proxy` is None with an external NATS server."""

    def __init__(
        self,
        *,
        base_path: str,
        respond: Callable[[str, str], EndpointResponse | None],
        metrics: Callable[[str], Awaitable[EndpointResponse]],
        health: Callable[[], Health],
        sender: ResponseSender,
        events: EventStream,
        proxy: ChildProxy | None,
    ) -> None:
        self._base_path = base_path
        self._respond = respond
        self._metrics = metrics
        self._health = health
        self._sender = sender
        self._events = events
        self._console = Console()
        self._proxy = proxy

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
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
        if request.method not in (hdrs.METH_GET, hdrs.METH_HEAD):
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
                result = await self._metrics(route.query)
                return await self._sender.send_response(request, lambda: result)
            case Responder.CONSOLE:
                result = self._console.respond(request.headers.get(hdrs.IF_NONE_MATCH, ""))
            case Responder.HEALTH:
                result = health.respond(route.query, self._health)
            case Responder.CHILD if route.path == self._base_path + routes.HEALTH and is_degraded(self._health()):
                # The NATS server would answer "ok" (O602). The HTTP status is the same, so probes see no difference.
                result = health.respond("", self._health)
            case Responder.EVENTS:
                return await self._events.send(request)
            case Responder.CHILD:
                assert self._proxy is not None
                return await self._proxy.send(request, route.path, route.query)
            case Responder.EXTERNAL:
                return await send_text(request, 404, EXTERNAL)
        return await send(request, result, "".join(result.body))

    def _streaming(self, path: str, query: str) -> EndpointResponse:
        return self._respond(path, query) or EndpointResponse(404, "text/plain; charset=utf-8", [NOT_FOUND + "\n"])
