"""The monitoring port over TLS."""

import asyncio
import json
import ssl

import pytest
import trustme

from server.monitoring.http.limits import CHUNK_BYTES, HttpLimits
from tests.unit.server.monitoring.http_harness import Client, Pages, Producer, fetch, serving, until


@pytest.fixture
def trusting() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """The TLS contexts of a server, and of a client that trusts it and has no certificate."""
    authority = trustme.CA()
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(server)
    client = ssl.create_default_context()
    authority.configure_trust(client)
    return server, client


@pytest.mark.spec("O302")
@pytest.mark.asyncio
async def test_requests_and_responses_of_any_size_share_one_tls_connection(
    trusting: tuple[ssl.SSLContext, ssl.SSLContext],
) -> None:
    pages = Pages()
    pages.pages["/streaming/huge"] = Producer(200, "x" * CHUNK_BYTES).page
    query = "".join(map(str, range(2000)))
    async with serving(pages, ssl_context=trusting[0]) as server, Client(server.port, tls=trusting[1]) as client:
        client.ask(f"/streaming/serverz?{query}")
        assert json.loads((await client.reply()).body) == {"q": query}
        for target, size in (("/streaming/small", 5), ("/streaming/huge", 200 * CHUNK_BYTES), ("/streaming/small", 5)):
            client.ask(target)
            assert len((await client.reply()).body) == size


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_tls_client_that_does_not_read_is_disconnected(trusting: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    pages = Pages()
    producer = Producer(800, "x" * CHUNK_BYTES)
    pages.pages["/streaming/huge"] = producer.page
    async with (
        serving(pages, ssl_context=trusting[0], limits=HttpLimits(write_s=0.3)) as server,
        Client(server.port, tls=trusting[1]) as client,
    ):
        client.writer.transport.pause_reading()
        client.ask("/streaming/huge")
        await until(lambda: producer.is_closed and server.connection_count == 0)
        assert producer.produced < 400


@pytest.mark.asyncio
async def test_failed_handshakes_close_the_connection_and_log_nothing(
    trusting: tuple[ssl.SSLContext, ssl.SSLContext], caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(ssl_context=trusting[0], limits=HttpLimits(head_s=1)) as server:
        for data in (b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x02\x00" + bytes(512), b"", b"\x16"):
            async with Client(server.port) as client:
                client.send(data)
                assert b"HTTP" not in await client.end()
        with pytest.raises(ssl.SSLError):
            async with Client(server.port, tls=ssl.create_default_context()):
                pass
        async with Client(server.port):
            await until(lambda: server.connection_count == 1)
        await until(lambda: server.connection_count == 0)
        assert (await fetch(server.port, "/metrics", tls=trusting[1])).status == 200
    assert caplog.records == []


@pytest.mark.asyncio
async def test_stop_does_not_wait_for_a_pending_handshake(trusting: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    async with serving(ssl_context=trusting[0]) as server, Client(server.port) as silent:
        await until(lambda: server.connection_count == 1)
        async with asyncio.timeout(10):
            await server.stop()
        assert await silent.end() == b""


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_event_stream_ends_when_a_client_with_pipelined_requests_disconnects(
    trusting: tuple[ssl.SSLContext, ssl.SSLContext],
) -> None:
    """The server normally stops reading from a connection that has many pipelined requests.

    It must keep reading during an event stream, because asyncio does not report the disconnect of a paused TLS
    connection.
    """
    async with serving(ssl_context=trusting[0], limits=HttpLimits(event_s=1000)) as server:
        async with Client(server.port, tls=trusting[1]) as client:
            client.send(b"GET /streaming/events HTTP/1.1\r\nHost: x\r\n\r\n" * 50)
            assert b"data: " in await client.reader.readuntil(b"\n\n")
        await until(lambda: server.connection_count == 0)
