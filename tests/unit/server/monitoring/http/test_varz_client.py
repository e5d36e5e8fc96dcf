"""Covers server/monitoring/http/varz_client.py with real connections."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from server.monitoring.http import varz_client
from server.monitoring.http.varz_client import RESPONSE_MAX_BYTES, fetch_varz
from tests.support.ports import HOST, free_port

DEADLINE_S = 30.0
HEAD = b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n"
PAGE = {"server_id": "N", "mem": 17, "cpu": 1.5, "cluster": {}}

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def upstream(handler: Handler) -> AsyncIterator[int]:
    """A server on the port that is yielded; at the end every connection must end."""
    running: set[asyncio.Task[None]] = set()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await handler(reader, writer)
        except (ConnectionError, asyncio.IncompleteReadError):
            return  # the other side gave up first
        finally:
            writer.transport.abort()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        running.add(asyncio.ensure_future(handle(reader, writer)))

    server = await asyncio.start_server(accept, HOST, 0)
    try:
        yield server.sockets[0].getsockname()[1]
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.gather(*running)
    finally:
        server.close()


async def answered(answer: bytes, *, requests: list[bytes] | None = None) -> object:
    """What is made of this answer, which ends with the connection."""

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.readuntil(b"\r\n\r\n")
        if requests is not None:
            requests.append(request)
        writer.write(answer)
        await sent(writer)

    async with upstream(handler) as port:
        return await fetch_varz(HOST, port)


async def sent(writer: asyncio.StreamWriter) -> None:
    """All of it is, and the connection ends."""
    await writer.drain()
    writer.close()
    await writer.wait_closed()


@pytest.fixture(autouse=True)
def unhurried(monkeypatch):
    """Keep a busy machine from failing the tests. Tests of the timeout set their own value."""
    monkeypatch.setattr(varz_client, "TIMEOUT_S", DEADLINE_S)


@pytest.mark.asyncio
async def test_good_page():
    """The document, asked for in HTTP 1.0: an answer in chunks would not be understood."""
    requests: list[bytes] = []
    assert await answered(HEAD + json.dumps(PAGE).encode(), requests=requests) == PAGE
    assert requests == [b"GET /varz HTTP/1.0\r\n\r\n"]


@pytest.mark.asyncio
async def test_page_in_small_pieces():
    """However it arrives."""
    answer = HEAD + json.dumps(PAGE).encode()

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        for index in range(len(answer)):
            writer.write(answer[index : index + 1])
            await writer.drain()
        await sent(writer)

    async with upstream(handler) as port:
        assert await fetch_varz(HOST, port) == PAGE


@pytest.mark.asyncio
@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"\r\n\r\n",
        HEAD,
        b"HTTP/1.0 404 Not Found\r\n\r\n{}",
        b"HTTP/1.0 500 Internal Server Error\r\n\r\n{}",
        b"HTTP/1.0 2000 OK\r\n\r\n{}",
        b"HTTP/1.0",
        b"{}",
        HEAD + b"\x00\xff garbage",
        HEAD + b'{"mem": 1',
        HEAD + b"[1, 2]",
        HEAD + b"null",
        HEAD + b'"text"',
        HEAD + b'{"mem": ' + b"9" * 5000 + b"}",
        HEAD + b"[" * 100_000,
    ],
    ids=str,
)
async def test_anything_else_is_no_page(answer):
    """Another status, missing headers, invalid JSON or a non-object give no data and no exception."""
    assert await answered(answer) is None


@pytest.mark.asyncio
@pytest.mark.parametrize(("surplus", "is_read"), [(0, True), (1, False), (RESPONSE_MAX_BYTES * 8, False)])
async def test_size_is_limited(surplus, is_read):
    """The largest page is read, one byte more is not, and of much more the rest is left unread."""
    document = json.dumps(PAGE).encode()
    answer = HEAD + b" " * (RESPONSE_MAX_BYTES - len(HEAD) - len(document) + surplus) + document
    assert await answered(answer) == (PAGE if is_read else None)


@pytest.mark.asyncio
async def test_silent_server(monkeypatch):
    """It accepts, and says nothing: given up after a time, and the connection ends."""
    monkeypatch.setattr(varz_client, "TIMEOUT_S", 0.05)
    is_over = asyncio.Event()

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await reader.read()
        finally:
            is_over.set()

    async with upstream(handler) as port:
        assert await fetch_varz(HOST, port) is None
        async with asyncio.timeout(DEADLINE_S):
            await is_over.wait()


@pytest.mark.asyncio
async def test_server_that_does_not_end(monkeypatch):
    """The time is for all of it: a page without an end is none."""
    monkeypatch.setattr(varz_client, "TIMEOUT_S", 0.2)
    is_over = asyncio.Event()

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(HEAD + json.dumps(PAGE).encode())
        await is_over.wait()

    async with upstream(handler) as port:
        assert await fetch_varz(HOST, port) is None
        is_over.set()


@pytest.mark.asyncio
async def test_server_that_hangs_up():
    """A connection that is reset at once."""

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.abort()

    async with upstream(handler) as port:
        assert await fetch_varz(HOST, port) is None


@pytest.mark.asyncio
async def test_nobody_listens():
    """Between two runs of it."""
    assert await fetch_varz(HOST, free_port()) is None


@pytest.mark.asyncio
async def test_no_port(monkeypatch):
    """Port 0: it does not run, and nothing is tried."""

    async def refuse(*_address: object) -> None:
        raise AssertionError("a connection was tried")

    monkeypatch.setattr(asyncio, "open_connection", refuse)
    assert await fetch_varz(HOST, 0) is None
