"""Proxying requests to the embedded NATS server (the child), both a real one and faulty ones."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager

import pytest

from server.monitoring.http.limits import HttpLimits
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.unit.server.monitoring.http_harness import Client, Reply, fetch, serving, until

PAGES = ("/varz", "/connz", "/routez", "/gatewayz", "/leafz", "/subsz", "/accountz", "/accstatz", "/jsz", "/ipqueuesz")


@pytest.fixture(scope="module")
def monitored() -> Iterator[int]:
    """The monitoring port of a real nats-server."""
    port = free_port()
    with NatsProcess(options=("-m", str(port))):
        yield port


def page_headers(reply: Reply) -> dict[str, str]:
    """Return the headers that describe the content rather than the connection."""
    names = ("content-type", "content-length", "access-control-allow-origin", "x-content-type-options", "location")
    return {name: reply.headers[name] for name in names if name in reply.headers}


@pytest.mark.spec("O303")
@pytest.mark.asyncio
@pytest.mark.parametrize("page", PAGES)
async def test_nats_endpoints_are_proxied(monitored: int, page: str) -> None:
    async with serving(has_child=True, child_port=lambda: monitored) as server:
        direct, proxied = await fetch(monitored, page), await fetch(server.port, page)
    assert (proxied.status, proxied.headers["content-type"]) == (200, "application/json")
    assert proxied.headers["access-control-allow-origin"] == "*"
    assert json.loads(proxied.body).keys() == json.loads(direct.body).keys()


@pytest.mark.spec("O303")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "target",
    [
        "/",
        "/healthz",
        "/healthz?js-enabled-only=1",
        "/healthz?callback=f",
        "/subsz?callback=f%20g",
        "/no-such-page",
        "/varz/",
    ],
)
@pytest.mark.parametrize("method", ["GET", "HEAD"])
async def test_status_headers_and_body_are_passed_on_unchanged(monitored: int, target: str, method: str) -> None:
    async with serving(has_child=True, child_port=lambda: monitored) as server:
        direct, proxied = await fetch(monitored, target, method), await fetch(server.port, target, method)
    assert proxied.status == direct.status
    if "subsz" in target:  # the body has a timestamp of varying length
        for reply in (proxied, direct):
            reply.body = b""
            del reply.headers["content-length"]
    assert page_headers(proxied) == page_headers(direct)
    assert proxied.body == direct.body


@pytest.mark.spec("O303", "O304")
@pytest.mark.asyncio
async def test_healthz_is_proxied_unless_kind_is_given(monitored: int) -> None:
    async with serving(has_child=True, child_port=lambda: monitored) as server:
        theirs = await fetch(server.port, "/healthz?js-server-only=true")
        ours = await fetch(server.port, "/healthz?kind=no")
    assert theirs.body == b'{"status":"ok"}'
    assert ours.status == 400
    assert "must be one of live, ready" in ours.text


@pytest.mark.spec("O303")
@pytest.mark.asyncio
async def test_proxy_returns_502_until_the_child_is_back_on_its_new_port(monitored: int) -> None:
    port = 0
    async with serving(has_child=True, child_port=lambda: port) as server, Client(server.port) as client:

        async def asked() -> Reply:
            client.ask("/varz")
            return await client.reply()

        down = await asked()
        port = free_port()
        refused = await asked()
        port = monitored
        assert (await asked()).status == 200
    assert (down.status, down.text) == (502, "502 the NATS server is not running at the moment\n")
    assert (refused.status, refused.text) == (502, "502 the NATS server did not respond: connection refused\n")


Upstream = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def upstream(serve: Upstream) -> AsyncIterator[int]:
    """Run a server that calls `serve` for each connection, and yield its port."""
    running: set[asyncio.Task[None] | None] = set()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        running.add(asyncio.current_task())
        writer.transport.set_write_buffer_limits(0)  # drain() must empty the buffer, which abort() discards
        try:
            await serve(reader, writer)
        except OSError, asyncio.CancelledError:
            pass
        finally:
            writer.transport.abort()
            running.discard(asyncio.current_task())

    listening = await asyncio.start_server(handle, HOST, 0)
    try:
        yield listening.sockets[0].getsockname()[1]
    finally:
        listening.close()
        for task in list(running):
            assert task is not None
            task.cancel()
        await until(lambda: not running)


async def head(reader: asyncio.StreamReader) -> bytes:
    """Read a request's line and headers."""
    return await reader.readuntil(b"\r\n\r\n")


@pytest.mark.spec("O303")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("target", "line"),
    [
        ("/connz?sort=a%2Fb&x=%C3%BC+c&&=", b"GET /connz?sort=a%2Fb&x=%C3%BC+c&&= HTTP/1.1"),
        ("http://elsewhere.example:1/x", b"GET /x HTTP/1.1"),
        ("/a%0d%0aX:y", b"GET /a%0d%0aX:y HTTP/1.1"),
        ("/{a}|'\"<>`^\\", b"GET /{a}|'\"<>`^\\ HTTP/1.1"),
    ],
)
async def test_only_path_and_query_are_forwarded_to_the_child(target: str, line: bytes) -> None:
    seen = b""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal seen
        seen = await head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        await writer.drain()

    async with upstream(serve) as port, serving(has_child=True, child_port=lambda: port) as server:
        lines = ("Authorization: secret", "Cookie: secret", "X-Forwarded-For: secret")
        reply = await fetch(server.port, target, "GET", *lines)
    assert reply.body == b"ok"
    assert seen == line + b"\r\nHost: %s:%d\r\nConnection: close\r\n\r\n" % (HOST.encode(), port)


@pytest.mark.asyncio
async def test_proxy_removes_hop_by_hop_response_headers_and_keeps_the_others() -> None:
    """See RFC 9110, section 7.6.1."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head(reader)
        writer.write(
            b"HTTP/1.1 418 Teapot\r\nServer: theirs/1.0\r\nContent-Type: text/x\r\nContent-Encoding: gzip\r\n"
            b"Access-Control-Allow-Origin: *\r\nKeep-Alive: timeout=5\r\nConnection: close\r\n"
            b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
        )
        await writer.drain()

    async with (
        upstream(serve) as port,
        serving(has_child=True, child_port=lambda: port) as server,
        Client(server.port) as client,
    ):
        for _ in range(2):  # the client's connection outlives the child's
            client.ask("/x")
            reply = await client.reply()
    assert (reply.status, reply.body) == (418, b"abc")
    assert (
        reply.headers.items()
        >= {
            "content-type": "text/x",
            "content-encoding": "gzip",
            "access-control-allow-origin": "*",
            "server": "nats-streaming-server",
        }.items()
    )
    assert "keep-alive" not in reply.headers


@pytest.mark.asyncio
async def test_response_is_streamed_without_buffering() -> None:
    more = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
        await more.wait()
        writer.write(b"4\r\nlast\r\n0\r\n\r\n")
        await writer.drain()

    async with (
        upstream(serve) as port,
        serving(has_child=True, child_port=lambda: port) as server,
        Client(server.port) as client,
    ):
        client.ask("/x")
        await client.reader.readuntil(b"first")
        more.set()
        assert b"last" in await client.reader.readuntil(b"\r\n0\r\n\r\n")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_large_response_is_proxied_with_backpressure() -> None:
    size = 50_000_000
    written = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal written
        await head(reader)
        written = 0
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size)
        while written < size:
            writer.write(b"x" * 100_000)
            written += 100_000
            await writer.drain()

    async with upstream(serve) as port:
        async with serving(has_child=True, child_port=lambda: port) as server:
            assert (await fetch(server.port, "/x")).body == b"x" * size
        async with (
            serving(has_child=True, child_port=lambda: port, limits=HttpLimits(write_s=0.3)) as server,
            Client(server.port) as client,
        ):
            client.writer.transport.pause_reading()
            client.ask("/x")
            await until(lambda: written < size)
            await until(lambda: server.connection_count == 0)
    assert written < size


@pytest.mark.spec("O303")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"", "invalid HTTP response"),
        (b"garbage\r\n\r\n", "invalid HTTP response"),
        (b"HTTP/1.1 200 OK\r\nContent-Le", "invalid HTTP response"),
        (b"HTTP/1.1 200 OK\r\nX: " + b"x" * 100_000 + b"\r\n\r\n", "invalid HTTP response"),
    ],
)
async def test_invalid_http_from_the_child_gives_502(answer: bytes, reason: str) -> None:

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head(reader)
        writer.write(answer)
        await writer.drain()
        writer.close()
        await writer.wait_closed()

    async with (
        upstream(serve) as port,
        serving(has_child=True, child_port=lambda: port) as server,
        Client(server.port) as client,
    ):
        client.ask("/x")
        reply = await client.reply()
        client.ask("/metrics")
        assert (await client.reply()).status == 200
    assert (reply.status, reply.text) == (502, f"502 the NATS server did not respond: {reason}\n")


class Hanging:
    """A child that never answers. It counts the requests, and the connections that were then closed."""

    asked = left = 0

    async def serve(self, reader: asyncio.StreamReader, _writer: asyncio.StreamWriter) -> None:
        await head(reader)
        self.asked += 1
        await reader.read()
        self.left += 1


@pytest.mark.spec("O303")
@pytest.mark.asyncio
async def test_hanging_child_gives_502_and_blocks_no_other_endpoint() -> None:
    child = Hanging()
    async with (
        upstream(child.serve) as port,
        serving(has_child=True, child_port=lambda: port, limits=HttpLimits(child_read_s=0.5)) as server,
    ):
        waiting = asyncio.create_task(fetch(server.port, "/x"))
        await until(lambda: child.asked)
        assert (await fetch(server.port, "/healthz?kind=live")).status == 200
        reply = await waiting
    assert (reply.status, reply.text) == (502, "502 the NATS server did not respond: timeout\n")


@pytest.mark.asyncio
async def test_header_timeout_does_not_limit_the_response() -> None:
    child = Hanging()
    limits = HttpLimits(head_s=0.5, child_read_s=1)
    async with upstream(child.serve) as port, serving(has_child=True, child_port=lambda: port, limits=limits) as server:
        assert (await fetch(server.port, "/x")).status == 502


@pytest.mark.asyncio
async def test_request_to_the_child_is_cancelled_when_the_client_disconnects() -> None:
    child = Hanging()
    limits = HttpLimits(child_read_s=1000, response_s=1000)
    async with upstream(child.serve) as port, serving(has_child=True, child_port=lambda: port, limits=limits) as server:
        async with Client(server.port) as client:
            client.ask("/x")
            await until(lambda: child.asked)
        await until(lambda: child.left)


@pytest.mark.spec("O303")
@pytest.mark.asyncio
async def test_connections_to_a_hanging_child_are_limited() -> None:
    child = Hanging()
    limits = HttpLimits(child_connections_max=2, child_connect_s=0.3, child_read_s=1)
    async with upstream(child.serve) as port, serving(has_child=True, child_port=lambda: port, limits=limits) as server:
        crowd = [asyncio.create_task(fetch(server.port, "/x")) for _ in range(20)]
        await until(lambda: child.asked == 2)
        assert (await fetch(server.port, "/streaming/small")).status == 200
        replies = await asyncio.gather(*crowd)
    assert {reply.status for reply in replies} == {502}


@pytest.mark.asyncio
@pytest.mark.parametrize("ends", [True, False])
async def test_child_failure_during_a_response_is_visible_as_truncation(ends: bool) -> None:

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
        await writer.drain()
        if not ends:
            await reader.read()

    async with (
        upstream(serve) as port,
        serving(has_child=True, child_port=lambda: port, limits=HttpLimits(child_read_s=0.3)) as server,
    ):
        with pytest.raises(asyncio.IncompleteReadError):
            await fetch(server.port, "/x")
        assert (await fetch(server.port, "/metrics")).status == 200


@pytest.mark.asyncio
async def test_stop_does_not_wait_for_a_hanging_child() -> None:
    child = Hanging()
    async with (
        upstream(child.serve) as port,
        serving(has_child=True, child_port=lambda: port) as server,
        Client(server.port) as client,
    ):
        client.ask("/x")
        await until(lambda: child.asked)
        async with asyncio.timeout(10):
            await server.stop()
        assert await client.end() == b""
