"""A monitoring port with endpoints that the test defines, and raw HTTP clients."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Self

from server.clock import monotonic_ns
from server.monitoring.http.limits import HttpLimits
from server.monitoring.http.listener import MonitoringPort
from server.monitoring.http.server import MonitoringServer
from server.monitoring.node_status import NodeStatus
from server.monitoring.response import EndpointResponse
from tests.support.monitoring.source import STANDALONE
from tests.support.network.ports import HOST

DEADLINE_S = 30.0


def text_page(body: Iterable[str], status: int = 200) -> EndpointResponse:
    """Return a response made of these chunks."""
    return EndpointResponse(status, "text/plain; charset=utf-8", body)


class Pages:
    """Endpoints by path. Requests are recorded, and each one generates a new response."""

    def __init__(self) -> None:
        self.pages: dict[str, Callable[[str], EndpointResponse]] = {
            "/streaming/serverz": lambda query: EndpointResponse(
                200, "application/json", ['{"q": "', query, '"}'], (("Access-Control-Allow-Origin", "*"),)
            ),
            "/streaming/small": lambda query: text_page(["small"]),
            "/streaming/nothing": lambda query: text_page([], status=204),
        }
        self.metrics_queries: list[str] = []
        self.asked: list[str] = []
        self.event: Callable[[], Iterable[str]] = lambda: ["{}"]

    def respond(self, path: str, query: str) -> EndpointResponse | None:
        self.asked.append(path)
        page = self.pages.get(path)
        return page(query) if page is not None else None

    async def metrics(self, query: str) -> EndpointResponse:
        self.metrics_queries.append(query)
        return EndpointResponse(200, "text/plain; version=0.0.4", ["up 1\n"])

    def usage(self) -> dict[str, float]:
        return {"mem": 1000, "cpu": 0.5}

    def status(self) -> NodeStatus:
        return STANDALONE

    def next_event(self) -> Iterator[str]:
        return iter(self.event())


@dataclass
class Child:
    """An embedded NATS server whose monitoring port the test chooses."""

    port: Callable[[], int]
    http_tls = None

    @property
    def http_port(self) -> int:
        return self.port()


@asynccontextmanager
async def serving(
    pages: Pages | None = None,
    *,
    limits: HttpLimits | None = None,
    ssl_context: ssl.SSLContext | None = None,
    has_child: bool = False,
    child_port: Callable[[], int] = lambda: 0,
    base_path: str = "",
    port: int = -1,
    host: str = HOST,
) -> AsyncIterator[MonitoringServer]:
    """Yield a started server, then stop it and check that it left no task and no unnoticed failure."""
    loop = asyncio.get_running_loop()
    before = asyncio.all_tasks()
    failures: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: failures.append(context))
    server = MonitoringServer(
        pages or Pages(),
        *await open_port(host, port, ssl_context),
        child=Child(child_port) if has_child else None,
        base_path=base_path,
        limits=limits or HttpLimits(),
    )
    try:
        yield server
    finally:
        await server.stop()
    left = {repr(task) for task in asyncio.all_tasks() - before}
    assert {text for text in left if "monitoring" in text.split(" coro=")[0]} == set()
    assert failures == []


@dataclass
class Reply:
    """An HTTP response. Header names are in lower case."""

    status: int
    version: str
    headers: dict[str, str]
    body: bytes
    chunks: list[bytes] = field(default_factory=list)

    @property
    def text(self) -> str:
        return self.body.decode()


class Client:
    """One connection. Use as an async context manager."""

    def __init__(self, port: int, *, tls: ssl.SSLContext | None = None, host: str = HOST, limit: int = 1 << 16) -> None:
        self._address = (host, port)
        self._tls = tls
        self._limit = limit
        self.reader: asyncio.StreamReader
        self.writer: asyncio.StreamWriter

    async def __aenter__(self) -> Self:
        host, port = self._address
        names = {"ssl": self._tls, "server_hostname": "localhost"} if self._tls is not None else {}
        self.reader, self.writer = await asyncio.open_connection(host, port, limit=self._limit, **names)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.writer.transport.abort()
        with suppress(OSError):
            await self.writer.wait_closed()

    def send(self, data: bytes) -> None:
        """Send raw bytes to the server."""
        self.writer.write(data)

    def ask(self, target: str, method: str = "GET", *lines: str) -> None:
        """Send a request without a body."""
        self.send("\r\n".join((f"{method} {target} HTTP/1.1", "Host: test", *lines, "", "")).encode())

    async def reply(self, *, to_head: bool = False) -> Reply:
        """Read the next reply. Raises IncompleteReadError if the connection closes before it is complete."""
        async with asyncio.timeout(DEADLINE_S):
            head = (await self.reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            version, status, _ = head[0].split(" ", 2)
            headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in head[1:-2])}
            reply = Reply(int(status), version, headers, b"")
            if to_head or reply.status in (204, 304):
                return reply
            if headers.get("transfer-encoding") == "chunked":
                while size := int(await self.reader.readuntil(b"\r\n"), 16):
                    reply.chunks.append((await self.reader.readexactly(size + 2))[:-2])
                await self.reader.readexactly(2)
                reply.body = b"".join(reply.chunks)
            elif "content-length" in headers:
                reply.body = await self.reader.readexactly(int(headers["content-length"]))
            else:
                reply.body = await self.reader.read(-1)
            return reply

    async def end(self) -> bytes:
        """Read until the server closes or resets the connection."""
        received = bytearray()
        async with asyncio.timeout(DEADLINE_S):
            try:
                while data := await self.reader.read(1 << 16):
                    received += data
            except OSError:
                pass
        return bytes(received)


async def fetch(port: int, target: str, method: str = "GET", *lines: str, tls: ssl.SSLContext | None = None) -> Reply:
    """Send one request on a new connection."""
    async with Client(port, tls=tls) as client:
        client.ask(target, method, *lines)
        return await client.reply(to_head=method == "HEAD")


async def until(condition: Callable[[], object]) -> None:
    """Wait until `condition` is true, checking on every loop iteration. Raises TimeoutError."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():
            await asyncio.sleep(0)


async def open_port(
    host: str = HOST, number: int = -1, ssl_context: ssl.SSLContext | None = None
) -> tuple[MonitoringPort, asyncio.Event]:
    """Return the arguments of `start` for a port that accepts connections immediately."""
    port = await MonitoringPort.bind(host, number, ssl_context)
    port.listen()
    accepting = asyncio.Event()
    accepting.set()
    return port, accepting


class Producer:
    """Generates a response in chunks. Each chunk takes `costs_ns`, and `produced` counts them."""

    def __init__(self, count: int, piece: str = "x" * 1000, costs_ns: int = 0) -> None:
        self._count = count
        self._piece = piece
        self._costs_ns = costs_ns
        self.produced = 0
        self.is_closed = False

    def page(self, _query: str) -> EndpointResponse:
        return text_page(self._pieces())

    def _pieces(self) -> Iterator[str]:
        try:
            for _ in range(self._count):
                until_ns = monotonic_ns() + self._costs_ns
                while monotonic_ns() < until_ns:
                    pass
                self.produced += 1
                yield self._piece
        finally:
            self.is_closed = True
