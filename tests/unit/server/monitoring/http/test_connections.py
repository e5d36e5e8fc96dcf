"""Covers server/monitoring/http/connections.py: limits on the resources that clients can use."""

import asyncio
import gc
import os
import resource
import socket
import ssl
from asyncio.sslproto import SSLProtocol
from collections.abc import Iterator
from contextlib import AsyncExitStack

import pytest

from server.monitoring.http.connections import READ_BYTES, HttpConnection
from server.monitoring.http.limits import HttpLimits
from server.monitoring.http.parsing import RequestParser
from tests.support.ports import HOST
from tests.unit.server.monitoring.http_harness import Client, Pages, fetch, serving, text_page, until


@pytest.mark.asyncio
@pytest.mark.parametrize("sent", [b"", b"GET /streaming/small HTTP/1.1\r\nX: y\r\n", b"\r\n"])
async def test_half_a_request_is_not_awaited(sent: bytes) -> None:
    """A head that does not come, or does not end, ends the connection without an answer."""
    async with serving(limits=HttpLimits(head_s=0.2)) as server, Client(server.port) as client:
        client.send(sent)
        assert await client.end() == b""


@pytest.mark.asyncio
async def test_a_head_byte_by_byte_gains_no_time() -> None:
    """The deadline is the head's, not that of its bytes."""
    async with serving(limits=HttpLimits(head_s=0.3)) as server, Client(server.port) as client:
        client.send(b"GET /streaming/small HTTP/1.1\r\n")
        ended = asyncio.ensure_future(client.end())
        while not ended.done():  # the last line, letter by letter
            if not client.writer.is_closing():
                client.send(b"X")
            await asyncio.wait((ended,), timeout=0.02)
        answer = ended.result()
    assert b" 200 " not in answer


@pytest.mark.asyncio
async def test_the_head_of_a_later_request_has_the_same_time() -> None:
    """An open connection may be idle for long, but not once it has begun a request."""
    async with serving(limits=HttpLimits(head_s=1, idle_s=1000)) as server, Client(server.port) as client:
        client.ask("/streaming/small")
        assert (await client.reply()).status == 200
        client.send(b"GET /")
        assert await client.end() == b""


@pytest.mark.asyncio
async def test_an_idle_connection_is_closed() -> None:
    """Between requests there is a longer time, and it ends as well."""
    async with serving(limits=HttpLimits(idle_s=0.2, write_s=1000)) as server, Client(server.port) as client:
        client.ask("/streaming/small")
        assert (await client.reply()).status == 200
        assert await client.end() == b""


@pytest.mark.asyncio
async def test_an_idle_connection_outlasts_the_time_for_a_head() -> None:
    """The deadline of a head is over with the head."""
    async with (
        serving(limits=HttpLimits(head_s=1, idle_s=1000)) as server,
        Client(server.port) as client,
        Client(server.port) as silent,
    ):
        client.ask("/streaming/small")
        await client.reply()
        await silent.end()  # its deadline was the later one
        client.ask("/streaming/small")
        assert (await client.reply()).status == 200


@pytest.mark.asyncio
async def test_pipelined_requests_without_reading() -> None:
    """A client that asks and never reads is cut off; what it has sent is not read without end."""
    pages = Pages()
    pages.pages["/streaming/some"] = lambda query: text_page(["x" * 30_000])
    async with serving(pages, limits=HttpLimits(write_s=0.3)) as server, Client(server.port) as client:
        client.writer.transport.pause_reading()
        client.send(b"GET /streaming/some HTTP/1.1\r\nHost: x\r\n\r\n" * 20_000)
        await until(lambda: pages.asked and server.connection_count == 0)
        assert len(pages.asked) < 20_000


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Bytes of each piece that was parsed at a time."""
    sizes: list[int] = []
    parse = RequestParser.feed

    def recorded(parser: RequestParser, data: memoryview) -> None:
        sizes.append(len(data))
        parse(parser, data)

    monkeypatch.setattr(RequestParser, "feed", recorded)
    return sizes


@pytest.mark.asyncio
async def test_requests_are_parsed_a_few_at_a_time(parsed: list[int]) -> None:
    """O311: one loop iteration parses only a small part of the input, however much a client sends at once."""
    request = b"GET /streaming/small HTTP/1.1\r\nHost: x\r\n\r\n"
    async with serving() as server, Client(server.port) as client:
        client.send(request * 300)
        assert {(await client.reply()).body for _ in range(300)} == {b"small"}
    assert sum(parsed) == 300 * len(request)
    assert max(parsed) <= READ_BYTES


@pytest.mark.asyncio
async def test_a_body_is_not_parsed(parsed: list[int]) -> None:
    """O311: in chunks of a byte it would keep the loop busy for as long as it comes."""
    chunks = b"1\r\na\r\n" * 200
    async with serving() as server, Client(server.port) as client:
        client.ask("/streaming/small", "POST", "Transfer-Encoding: chunked")
        assert (await client.reply()).status == 200
        parsed.clear()
        while server.connection_count:
            if not client.writer.is_closing():
                client.send(chunks)
            await asyncio.sleep(0.01)
    assert parsed == []


@pytest.fixture
def no_collector() -> Iterator[None]:
    """Only what nothing refers to any more is freed."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize(
    "sent",
    [b"bad\r\n\r\n", b"GET / HTTP/1.1\r\n" + b"X: y\r\n" * 200_000, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"],
    ids=["malformed", "too large", "valid"],
)
async def test_nothing_is_left_of_a_connection(sent: bytes) -> None:
    """A closed connection is freed at once.

    Garbage collection is so rare that bad requests would otherwise exhaust the memory.
    """
    async with serving() as server:
        async with Client(server.port) as client:
            client.send(sent)
            await client.reply()
        await until(lambda: server.connection_count == 0)
        await until(lambda: not any(isinstance(one, HttpConnection) for one in gc.get_objects()))


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("sent", [b"GET / HTTP/1.1\r\n\r\n", b"\x16"])
async def test_nothing_is_left_of_a_failed_handshake(sent: bytes) -> None:
    """A failed TLS handshake is freed at once, or every probe that only connects would leak 256 KiB of buffers."""
    async with serving(ssl_context=ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)) as server:
        async with Client(server.port) as client:
            client.send(sent)
            await until(lambda: server.connection_count == 1)
        await until(lambda: server.connection_count == 0)
        await until(lambda: not any(isinstance(one, SSLProtocol) for one in gc.get_objects()))


@pytest.mark.asyncio
async def test_a_remainder_that_nobody_reads() -> None:
    """Whatever part of a page the kernel takes, and however little is left, a closed connection ends."""
    pages = Pages()
    pages.pages["/streaming/sized"] = lambda query: text_page("x" * 100_000 for _ in range(int(query)))
    limits = HttpLimits(write_s=0.3, idle_s=1000, large_responses_max=100)
    async with serving(pages, limits=limits) as server, AsyncExitStack() as stack:
        for size in range(10, 130, 5):  # 1 to 13 MB: the kernel's buffers end somewhere in between
            client = await stack.enter_async_context(Client(server.port))
            client.writer.transport.pause_reading()
            client.ask(f"/streaming/sized?{size}", "GET", "Connection: close")
        await until(lambda: len(pages.asked) == len(range(10, 130, 5)))
        await until(lambda: server.connection_count == 0)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_thousand_connections() -> None:
    """No more than the bound are open; the others are closed at once, and the first ones are served."""
    limits = HttpLimits(evict_after_s=1000, head_s=1000)
    async with serving(limits=limits) as server, AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(Client(server.port)) for _ in range(1000)]
        refused = [asyncio.create_task(client.end()) for client in clients[limits.connections_max :]]
        assert set(await asyncio.gather(*refused)) == {b""}
        assert server.connection_count == limits.connections_max
        for client in clients[: limits.connections_max]:
            client.ask("/streaming/small")
        replies = await asyncio.gather(*(client.reply() for client in clients[: limits.connections_max]))
        assert {reply.body for reply in replies} == {b"small"}
        clients[0].writer.transport.abort()
        await until(lambda: server.connection_count == limits.connections_max - 1)
        assert (await fetch(server.port, "/streaming/small")).status == 200


@pytest.mark.asyncio
async def test_who_waits_longest_gives_way() -> None:
    """Idle connections do not lock out a probe, which would make an orchestrator restart the server."""
    async with (
        serving(limits=HttpLimits(connections_max=2, evict_after_s=0)) as server,
        Client(server.port) as first,
        Client(server.port) as second,
    ):
        await until(lambda: server.connection_count == 2)
        first.ask("/streaming/small")
        await first.reply()  # now the second one has waited longest
        assert (await fetch(server.port, "/healthz?kind=live")).status == 200
        assert await second.end() == b""
        first.ask("/streaming/small")
        assert (await first.reply()).status == 200


@pytest.mark.asyncio
async def test_who_is_being_answered_does_not_give_way() -> None:
    """Then the new connection is closed."""
    pages = Pages()
    pages.pages["/streaming/huge"] = lambda query: text_page("x" * 100_000 for _ in range(1000))
    async with (
        serving(pages, limits=HttpLimits(connections_max=1, evict_after_s=0)) as server,
        Client(server.port) as reader,
    ):
        reader.writer.transport.pause_reading()
        reader.ask("/streaming/huge")
        await until(lambda: pages.asked)
        async with Client(server.port) as other:
            assert await other.end() == b""
        assert server.connection_count == 1


@pytest.mark.asyncio
async def test_out_of_file_descriptors(caplog: pytest.LogCaptureFixture) -> None:
    """Accepting resumes when descriptors are available, and the log has one line instead of one per attempt."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    async with serving(limits=HttpLimits(accept_pause_s=0.01)) as server:
        with socket.socket() as client:
            client.setblocking(False)
            lowest_free = os.dup(client.fileno())
            os.close(lowest_free)
            resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, hard))
            try:
                await asyncio.get_running_loop().sock_connect(client, (HOST, server.port))
                await until(lambda: caplog.records)
                for _ in range(5):  # as long as some more tries
                    await asyncio.sleep(0.01)
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            await until(lambda: server.connection_count == 1)
        assert (await fetch(server.port, "/streaming/small")).status == 200
    assert [record.getMessage() for record in caplog.records] == [
        "monitoring cannot accept connections: [Errno 24] Too many open files"
    ]
