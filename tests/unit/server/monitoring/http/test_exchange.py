"""Unusual HTTP requests, and the framing of their responses."""

from email.utils import parsedate_to_datetime

import pytest

from server.monitoring.http.limits import HttpLimits
from server.monitoring.http.parsing import HttpRequest, RequestParser
from tests.unit.server.monitoring.http_harness import Client, Pages, Producer, fetch, serving

START = b"GET /streaming/small HTTP/1.1\r\nHost: x\r\n"
HEAD_MAX = 1024 * 1024 + 4096


def with_cookie(head_bytes: int) -> bytes:
    return (START + b"Cookie: ").ljust(head_bytes - 4, b"x") + b"\r\n\r\n"


@pytest.mark.spec("O312")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("sent", "status"),
    [
        pytest.param(b"\r\n" + START + b"\r\n", 200, id="leading blank line"),
        pytest.param(b"GET /streaming/small HTTP/1.0\nX: y\n\n", 200, id="line feeds only"),
        pytest.param("GET /streaming/small?channel=заказ HTTP/1.0\r\n\r\n".encode(), 200, id="unencoded query"),
        pytest.param(START + b"Content-Length: 0\r\nExpect: 100-continue\r\n\r\n", 200, id="empty body"),
        pytest.param(b"GET /streaming/small HTTP/1.2\r\nHost: x\r\n\r\n", 200, id="later minor version"),
        pytest.param(START + b"X-Certificate: a\r\n\tb\r\n c\r\n\r\n", 200, id="folded header"),
        pytest.param(START + b"X:\r\nY: \xff\t\xfe\r\n\r\n", 200, id="empty and binary values"),
        pytest.param(START + b"Content-Length: 0\r\n" * 2 + b"\r\n", 200, id="repeated length"),
        pytest.param(with_cookie(12_000), 200, id="cookies of a single sign-on proxy"),
        pytest.param(with_cookie(HEAD_MAX), 200, id="largest head"),
        pytest.param(with_cookie(HEAD_MAX + 1), 431, id="head too large"),
        pytest.param(START + b"Cookie: " + b"x" * HEAD_MAX, 431, id="endless header"),
        pytest.param(START + b"X: y\r\n" * 100_000 + b"\r\n", 200, id="many headers"),
        pytest.param(START + b"X: y\r\n" * 200_000, 431, id="endless headers"),
        pytest.param(START + b"Connection: y\r\n" * 10_000, 431, id="endless header that is kept"),
        pytest.param(b"GET /" + b"x" * 16_000 + b" HTTP/1.0\r\n\r\n", 404, id="long target"),
        pytest.param(b"GET /" + b"x" * 17_000 + b" HTTP/1.0\r\n\r\n", 414, id="target too long"),
        pytest.param(b"GET /" + b"x" * 17_000, 414, id="endless target"),
        pytest.param(START + b"Content-Length : 5\r\n\r\n", 400, id="space before the colon"),
        pytest.param(START + b"X: y\rContent-Length: 5\r\n\r\n", 400, id="carriage return in a value"),
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", 400, id="no host"),
    ],
)
async def test_request_limits_and_syntax_follow_the_original(sent: bytes, status: int) -> None:
    async with serving() as server, Client(server.port) as client:
        client.send(sent)
        assert (await client.reply()).status == status


@pytest.mark.asyncio
async def test_http_1_0_keep_alive_lasts_until_a_response_has_no_length() -> None:
    pages = Pages()
    pages.pages["/streaming/long"] = Producer(100).page
    async with serving(pages) as server, Client(server.port) as client:
        for name in (b"small", b"long"):
            client.send(b"GET /streaming/%b HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" % name)
        small, long = await client.reply(), await client.reply()
    assert (small.version, small.headers["connection"]) == ("HTTP/1.0", "keep-alive")
    assert (len(long.body), long.headers.get("connection")) == (100_000, None)


@pytest.mark.asyncio
async def test_upgrade_to_http_2_is_ignored() -> None:
    """Java's HTTP client offers the upgrade with every request."""
    pages = Pages()
    pages.pages["/streaming/long"] = Producer(100).page
    async with serving(pages) as server, Client(server.port) as client:
        client.send(b"GET /streaming/long HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n" * 2)
        assert [len((await client.reply()).body) for _ in range(2)] == [100_000] * 2
        for _ in range(2):
            client.ask("/streaming/small", "GET", "Connection: Upgrade", "Upgrade: h2c")
            assert (await client.reply()).body == b"small"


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


def test_request_is_parsed_when_it_arrives_byte_by_byte() -> None:
    parser = RequestParser(HttpLimits())
    for byte in "GET /é HTTP/1.0\r\nHOST: b\nCookie: d\r\n\r\n".encode():
        parser.feed(memoryview(bytes([byte])))
    assert list(parser.requests) == [HttpRequest("GET", "/%C3%A9", "1.0", {"host": "b"})]


@pytest.mark.spec("O305")
@pytest.mark.parametrize(
    "lines",
    [
        b"Content-Length: 0\r\nContent-Length: 40",
        b"Content-Length:\r\n 40",
        b"content-length: +40",
        b"Content-Length: 0\nTransfer-Encoding: gzip",
    ],
)
def test_bytes_after_a_request_with_ambiguous_body_length_are_not_parsed(lines: bytes) -> None:
    """An HTTP proxy might disagree about where the body ends, which would allow request smuggling."""
    parser = RequestParser(HttpLimits())
    parser.feed(memoryview(START + lines + b"\r\n\r\n" + START + b"\r\n"))
    assert [request.keeps_alive for request in parser.requests] == [False]


def test_size_limit_applies_to_each_request() -> None:
    parser = RequestParser(HttpLimits(head_max_bytes=100))
    parser.feed(memoryview(with_cookie(100) * 3 + with_cookie(101)))
    assert [request.error[:3] for request in parser.requests] == ["", "", "", "431"]
