"""Covers server/monitoring/http/exchange.py and parsing.py: unusual requests, and the framing of their responses."""

from email.utils import parsedate_to_datetime

import pytest

from server.monitoring.http.limits import HttpLimits
from server.monitoring.http.parsing import Request, RequestParser
from tests.unit.server.monitoring.http_harness import Client, Pages, Producer, fetch, serving

START = b"GET /streaming/small HTTP/1.1\r\nHost: x\r\n"


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("sent", "status"),
    [
        pytest.param(b"\r\n" + START + b"\r\n", 200, id="leading blank line"),
        pytest.param(b"GET /streaming/small HTTP/1.0\nX: y\n\n", 200, id="line feeds only"),
        pytest.param("GET /streaming/small?channel=заказ HTTP/1.0\r\n\r\n".encode(), 200, id="unencoded query"),
        pytest.param(START + b"Content-Length: 0\r\nExpect: 100-continue\r\n\r\n", 200, id="empty body"),
        pytest.param(START + b"Cookie: " + b"x" * 8190 + b"\r\n\r\n", 200, id="longest header"),
        pytest.param(START + b"Cookie: " + b"x" * 8191 + b"\r\n\r\n", 400, id="header too long"),
        pytest.param(START + b"Cookie: " + b"x" * 50_000, 400, id="endless header"),
        pytest.param(START + (b"X: " + b"x" * 8000 + b"\r\n") * 63 + b"\r\n", 200, id="most headers"),
        pytest.param(START + b"X: y\r\n" * 64 + b"\r\n", 400, id="too many headers"),
        pytest.param(b"GET /" + b"x" * 8190 + b" HTTP/1.0\r\n\r\n", 400, id="target too long"),
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", 400, id="no host"),
    ],
)
async def test_which_requests_are_accepted(sent: bytes, status: int) -> None:
    async with serving() as server, Client(server.port) as client:
        client.send(sent)
        assert (await client.reply()).status == status


@pytest.mark.asyncio
async def test_keep_alive_of_http_1_0() -> None:
    """The connection stays open until a response has no length."""
    pages = Pages()
    pages.pages["/streaming/long"] = Producer(100).page
    async with serving(pages) as server, Client(server.port) as client:
        for name in (b"small", b"long"):
            client.send(b"GET /streaming/%b HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" % name)
        small, long = await client.reply(), await client.reply()
    assert (small.version, small.headers["connection"]) == ("HTTP/1.0", "keep-alive")
    assert (len(long.body), long.headers.get("connection")) == (100_000, None)


@pytest.mark.asyncio
async def test_an_offer_of_http_2_is_ignored() -> None:
    """Java's client sends one with every request."""
    pages = Pages()
    pages.pages["/streaming/long"] = Producer(100).page
    async with serving(pages) as server, Client(server.port) as client:
        client.send(b"GET /streaming/long HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n" * 2)
        assert [len((await client.reply()).body) for _ in range(2)] == [100_000] * 2


@pytest.mark.asyncio
async def test_a_half_closed_connection_is_answered() -> None:
    """`nc` closes its side of the connection after the request."""
    async with serving(limits=HttpLimits(linger_s=1000)) as server, Client(server.port) as client:
        client.ask("/streaming/small")
        client.writer.write_eof()
        assert (await client.reply()).body == b"small"
        assert await client.end() == b""


@pytest.mark.asyncio
async def test_no_content_has_a_date_and_no_framing() -> None:
    async with serving() as server:
        reply = await fetch(server.port, "/streaming/nothing")
    assert reply.headers.keys() == {"content-type", "server", "date"}
    assert parsedate_to_datetime(reply.headers["date"]).tzname() == "UTC"


def test_request_that_arrives_byte_by_byte() -> None:
    parser = RequestParser(HttpLimits())
    for byte in "GET /é HTTP/1.0\r\nA: b\nC: d\r\n\r\n".encode():
        parser.feed(memoryview(bytes([byte])))
    assert list(parser.requests) == [Request("GET", "/%C3%A9", "1.0", {"a": "b", "c": "d"})]
