"""Limits on the resources that HTTP clients can use."""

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
from tests.support.network.ports import HOST
from tests.unit.server.monitoring.http_harness import Client, Pages, fetch, serving, text_page, until


@pytest.mark.asyncio
@pytest.mark.parametrize("sent", [b"", b"GET /streaming/small HTTP/1.1\r\nX: y\r\n", b"\r\n"])
async def test_incomplete_request_times_out_without_a_response(sent: bytes) -> None:
    async with serving(limits=HttpLimits(head_s=0.2)) as server, Client(server.port) as client:
        client.send(sent)
        assert await client.end() == b""


@pytest.mark.asyncio
async def test_sending_headers_byte_by_byte_does_not_extend_the_timeout() -> None:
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
async def test_header_timeout_also_applies_to_later_requests() -> None:
    async with serving(limits=HttpLimits(head_s=1, idle_s=1000)) as server, Client(server.port) as client:
        client.ask("/streaming/small")
        assert (await client.reply()).status == 200
        client.send(b"GET /")
        assert await client.end() == b""


@pytest.mark.asyncio
async def test_an_idle_connection_is_closed() -> None:
    async with serving(limits=HttpLimits(idle_s=0.2, write_s=1000)) as server, Client(server.port) as client:
        client.ask("/streaming/small")
        assert (await client.reply()).status == 200
        assert await client.end() == b""


@pytest.mark.asyncio
async def test_header_timeout_does_not_apply_to_an_idle_connection() -> None:
    async with (
        serving(limits=HttpLimits(head_s=1, idle_s=1000)) as server,
        Client(server.port) as client,
        Client(server.port) as silent,
    ):
        client.ask("/streaming/small")
        await client.reply()
        await silent.end()  # its header timeout expires after that of `client`
        client.ask("/streaming/small")
        assert (await client.reply()).status == 200


@pytest.mark.asyncio
async def test_client_that_pipelines_requests_without_reading_is_disconnected() -> None:
    pages = Pages()
    pages.pages["/streaming/some"] = lambda query: text_page(["x" * 30_000])
    async with serving(pages, limits=HttpLimits(write_s=0.3)) as server, Client(server.port) as client:
        client.writer.transport.pause_reading()
        client.send(b"GET /streaming/some HTTP/1.1\r\nHost: x\r\n\r\n" * 20_000)
        await until(lambda: pages.asked and server.connection_count == 0)
        assert len(pages.asked) < 20_000


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the size of each piece of input that the parser receives."""
    sizes: list[int] = []
    parse = RequestParser.feed

    def recorded(parser: RequestParser, data: memoryview) -> None:
        sizes.append(len(data))
        parse(parser, data)

    monkeypatch.setattr(RequestParser, "feed", recorded)
    return sizes


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_input_is_parsed_in_bounded_pieces(parsed: list[int]) -> None:
    request = b"GET /streaming/small HTTP/1.1\r\nHost: x\r\n\r\n"
    async with serving() as server, Client(server.port) as client:
        client.send(request * 300)
        assert {(await client.reply()).body for _ in range(300)} == {b"small"}
    assert sum(parsed) == 300 * len(request)
    assert max(parsed) <= READ_BYTES


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_request_body_is_not_parsed(parsed: list[int]) -> None:
    """A body in one-byte chunks could keep the event loop busy indefinitely."""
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
    """Disable the cyclic garbage collector, so that only reference counting frees objects."""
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
async def test_closed_connection_is_freed_without_garbage_collection(sent: bytes) -> None:
    """Garbage collection runs so rarely that bad requests could otherwise exhaust the memory."""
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
async def test_failed_tls_handshake_is_freed_without_garbage_collection(sent: bytes) -> None:
    """A health check that only opens a TCP connection counts as a failed handshake.

    Each one would otherwise hold 256 KiB of buffers until the next garbage collection.
    """
    async with serving(ssl_context=ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)) as server:
        async with Client(server.port) as client:
            client.send(sent)
            await until(lambda: server.connection_count == 1)
        await until(lambda: server.connection_count == 0)
        await until(lambda: not any(isinstance(one, SSLProtocol) for one in gc.get_objects()))


@pytest.mark.asyncio
async def test_connection_closes_even_if_the_end_of_the_response_is_never_read() -> None:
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
async def test_connections_beyond_the_limit_are_closed() -> None:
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
async def test_longest_idle_connection_is_evicted_for_a_new_one() -> None:
    """Idle connections must not lock out a liveness probe, or an orchestrator would restart the server."""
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
async def test_connection_with_a_response_in_progress_is_not_evicted() -> None:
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
@pytest.mark.linux
async def test_accepting_resumes_after_running_out_of_file_descriptors(caplog: pytest.LogCaptureFixture) -> None:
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
                for _ in range(5):  # long enough for several more attempts
                    await asyncio.sleep(0.01)
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            await until(lambda: server.connection_count == 1)
        assert (await fetch(server.port, "/streaming/small")).status == 200
    assert [record.getMessage() for record in caplog.records] == [
        "monitoring cannot accept connections: [Errno 24] Too many open files"
    ]


@pytest.mark.asyncio
async def test_connection_that_arrives_during_a_stop_causes_no_error() -> None:
    failures = []
    async with serving() as server:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
        assert (await fetch(server.port, "/streaming/small")).status == 200
        with socket.create_connection((HOST, server.port)):
            await asyncio.sleep(0)  # the stop then begins in the loop iteration in which the accept is due
            await server.stop()
    assert failures == []
