"""Responses of the monitoring port, as HTTP clients see them."""

import asyncio
import json
import logging
from collections.abc import Iterator

import pytest

from server.monitoring.http.binding import MonitorPortError
from server.monitoring.http.limits import CHUNK_BYTES, PRODUCE_NS, HttpLimits
from server.monitoring.response import EndpointResponse
from tests.support.network.ports import HOST, is_served
from tests.unit.server.monitoring.http_harness import Client, Pages, Producer, fetch, serving, text_page, until

TIME_SLICE_NS = 500_000
HEAD_PIECES = CHUNK_BYTES // 1000 + 1
"""The number of `Producer` chunks after which a response counts as long."""


@pytest.mark.spec("O305", "O306")
@pytest.mark.asyncio
async def test_request_reaches_the_endpoint_and_its_response_the_client() -> None:
    pages = Pages()
    async with serving(pages) as server:
        reply = await fetch(server.port, "/streaming/serverz?a=%20&b")
    assert reply.status == 200
    assert json.loads(reply.body) == {"q": "a=%20&b"}
    assert reply.headers["content-type"] == "application/json"
    assert reply.headers["access-control-allow-origin"] == "*"
    assert pages.asked == ["/streaming/serverz"]


@pytest.mark.asyncio
async def test_small_response_has_a_content_length() -> None:
    async with serving() as server:
        reply = await fetch(server.port, "/streaming/small")
    assert reply.headers["content-length"] == "5"
    assert "transfer-encoding" not in reply.headers
    assert reply.body == b"small"


@pytest.mark.asyncio
async def test_large_response_uses_chunked_encoding() -> None:
    pages = Pages()
    pages.pages["/streaming/long"] = lambda query: text_page(f"{number:06}\n" for number in range(100_000))
    async with serving(pages) as server:
        reply = await fetch(server.port, "/streaming/long")
    assert reply.headers["transfer-encoding"] == "chunked"
    assert reply.text == "".join(f"{number:06}\n" for number in range(100_000))
    assert len(reply.chunks) < 1000


@pytest.mark.asyncio
async def test_empty_strings_in_a_streamed_body_do_not_end_the_response() -> None:
    """In chunked encoding, an empty chunk marks the end of the body."""
    pages = Pages()
    pages.pages["/streaming/gaps"] = lambda query: text_page(["", "", "a", *[""] * 1000, "b", "", "c"])
    async with serving(pages) as server:
        assert (await fetch(server.port, "/streaming/gaps")).body == b"abc"


@pytest.mark.asyncio
async def test_http_1_0_client_gets_no_chunked_encoding() -> None:
    pages = Pages()
    pages.pages["/streaming/long"] = Producer(100).page
    async with serving(pages) as server, Client(server.port) as client:
        client.send(b"GET /streaming/long HTTP/1.0\r\n\r\n")
        reply = await client.reply()
    assert "transfer-encoding" not in reply.headers
    assert reply.body == b"x" * 100_000


@pytest.mark.asyncio
async def test_non_ascii_text_is_sent_as_utf8() -> None:
    pages = Pages()
    pages.pages["/streaming/text"] = lambda query: text_page(["\u00fc\u4e2d"])
    async with serving(pages) as server:
        reply = await fetch(server.port, "/streaming/text")
    assert reply.body == "\u00fc\u4e2d".encode()


@pytest.mark.spec("O316")
@pytest.mark.asyncio
async def test_connection_is_reusable_after_a_204() -> None:
    async with serving() as server, Client(server.port) as client:
        client.ask("/streaming/nothing")
        assert (await client.reply()).status == 204
        client.ask("/streaming/small")
        assert (await client.reply()).body == b"small"


@pytest.mark.asyncio
async def test_metrics_endpoint_gets_the_raw_query() -> None:
    pages = Pages()
    async with serving(pages) as server:
        reply = await fetch(server.port, "/metrics?name=a%20b")
    assert (reply.status, reply.body) == (200, b"up 1\n")
    assert reply.headers["content-type"] == "text/plain; version=0.0.4"
    assert pages.metrics_queries == ["name=a%20b"]


@pytest.mark.spec("O304")
@pytest.mark.asyncio
@pytest.mark.parametrize("target", ["/healthz", "/healthz?kind=ready", "/healthz?kind=live"])
async def test_plain_healthz_is_served_with_an_external_nats_server(target: str) -> None:
    async with serving() as server:
        reply = await fetch(server.port, target)
    assert (reply.status, reply.body) == (200, b'{"status":"ok"}')
    assert reply.headers["content-type"] == "application/json"


@pytest.mark.spec("O305")
@pytest.mark.asyncio
async def test_unknown_streaming_path_gets_the_originals_404() -> None:
    async with serving() as server:
        reply = await fetch(server.port, "/streaming/")
    assert (reply.status, reply.body) == (404, b"404 page not found\n")
    assert reply.headers["content-type"] == "text/plain; charset=utf-8"


@pytest.mark.spec("O304")
@pytest.mark.asyncio
async def test_probe_paths_succeed_and_others_get_404_with_an_external_nats_server() -> None:
    async with serving() as server:
        assert [(await fetch(server.port, path)).status for path in ("/", "/varz", "/connz")] == [200] * 3
        reply = await fetch(server.port, "/other")
    assert reply.status == 404
    assert "its own monitoring port" in reply.text
    assert reply.text.count("\n") == 1


@pytest.mark.spec("O306", "O307")
@pytest.mark.asyncio
@pytest.mark.parametrize("path", ["/varz", "/healthz"])
async def test_cors_and_jsonp_work_with_an_external_nats_server(path: str) -> None:
    async with serving() as server:
        plain, script, invalid = [
            await fetch(server.port, path + query) for query in ("", "?callback=f", "?callback=<")
        ]
    assert plain.headers["access-control-allow-origin"] == "*"
    assert (script.headers["content-type"], script.text) == ("application/javascript", f"f({plain.text})")
    assert invalid.status == 400


@pytest.mark.spec("O305")
@pytest.mark.asyncio
async def test_base_path_does_not_apply_to_streaming_endpoints() -> None:
    async with serving(base_path="/nats") as server:
        assert (await fetch(server.port, "/streaming/small")).body == b"small"
        assert (await fetch(server.port, "/metrics")).status == 200
        assert (await fetch(server.port, "/nats/streaming/small")).status == 404


@pytest.mark.spec("O305")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "target", ["/streaming/small", "/streaming/long", "/metrics", "/healthz", "/varz", "/streaming/nothing"]
)
async def test_head_returns_the_headers_of_get_without_a_body(target: str) -> None:
    pages = Pages()
    long = Producer(1000, costs_ns=TIME_SLICE_NS)
    pages.pages["/streaming/long"] = long.page
    async with serving(pages) as server, Client(server.port) as client:
        client.ask(target, "HEAD")
        head = await client.reply(to_head=True)
        produced = long.produced
        client.ask(target)
        reply = await client.reply()
    assert head.status == reply.status
    assert head.headers["server"] == "nats-streaming-server"
    assert head.headers.get("content-type") == reply.headers.get("content-type")
    assert head.headers.get("content-length") == reply.headers.get("content-length")
    assert produced <= HEAD_PIECES


@pytest.mark.spec("O305")
@pytest.mark.asyncio
@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "OPTIONS", "PATCH", "TRACE", "CONNECT", "get", "X-PROBE"])
async def test_every_method_except_connect_is_served(method: str) -> None:
    async with serving() as server:
        reply = await fetch(server.port, "/streaming/small" if method != "CONNECT" else "host:80", method)
    assert reply.status == (405 if method == "CONNECT" else 200)


@pytest.mark.spec("O305")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "lines", [("Content-Length: 3", "", "abc"), ("Transfer-Encoding: chunked", "", "3\r\nabc\r\n0", "")]
)
@pytest.mark.parametrize("method", ["GET", "HEAD", "POST"])
async def test_request_body_is_ignored_and_the_connection_closed(method: str, lines: tuple[str, ...]) -> None:
    pages = Pages()
    async with serving(pages) as server, Client(server.port) as client:
        client.ask("/streaming/small", method, *lines)
        client.ask("/streaming/serverz")
        reply = await client.reply(to_head=method == "HEAD")
        assert (reply.status, reply.headers["connection"]) == (200, "close")
        assert await client.end() == b""
    assert pages.asked == ["/streaming/small"]


@pytest.mark.spec("O305")
@pytest.mark.asyncio
async def test_only_options_may_have_an_asterisk_as_its_target() -> None:
    async with serving() as server:
        options, get = await fetch(server.port, "*", "OPTIONS"), await fetch(server.port, "*")
    assert (options.status, options.body, get.status) == (200, b"", 400)


@pytest.mark.spec("O313")
@pytest.mark.asyncio
@pytest.mark.parametrize("has_child", [False, True])
async def test_path_with_a_leading_double_slash_is_redirected_to_a_single_slash(has_child: bool) -> None:
    """The Prometheus exporter sends such a path if its configured URL ends with a slash."""
    async with serving(has_child=has_child) as server, Client(server.port) as client:
        client.ask("//streaming/serverz?subs=1")
        redirect = await client.reply()
        assert (redirect.status, redirect.headers["location"]) == (301, "/streaming/serverz?subs=1")
        client.ask(redirect.headers["location"])
        assert json.loads((await client.reply()).body) == {"q": "subs=1"}


@pytest.mark.slow
@pytest.mark.asyncio
async def test_response_does_not_wait_for_a_long_request_body() -> None:
    async with serving() as server, Client(server.port) as client:
        client.ask("/streaming/small", "GET", f"Content-Length: {1 << 40}")
        assert (await client.reply()).status == 200

        async def sends() -> None:
            while True:
                client.send(b"x" * CHUNK_BYTES)
                await client.writer.drain()

        async with asyncio.timeout(30):
            with pytest.raises(OSError):
                await sends()


@pytest.mark.asyncio
@pytest.mark.parametrize(
    "request_bytes",
    [
        b"secret-token\r\n\r\n",
        b"GET / secret-token\r\n\r\n",
        b"GET / HTTP/1.1\r\nAuthorization secret-token\r\n\r\n",
        b"GET / HTTP/1.0\r\nX: secret-token\x00\r\n\r\n",
        b"GET /" + b"secret-token" * 1000 + b" HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"X: secret-token\r\n" * 100 + b"\r\n",
        b"GET secret-token HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
    ],
)
async def test_malformed_request_gets_400_and_is_neither_echoed_nor_logged(
    request_bytes: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving() as server, Client(server.port) as client:
        client.send(request_bytes)
        answer = await client.end()
    assert answer.split(b" ", 2)[1] == b"400"
    assert b"secret" not in answer
    assert answer.partition(b"\r\n\r\n")[2].count(b"\n") == 1
    assert caplog.records == []


@pytest.mark.asyncio
@pytest.mark.parametrize("version", ["HTTP/0.9", "HTTP/2.0"])
async def test_unsupported_http_version_gets_505(version: str) -> None:
    async with serving() as server, Client(server.port) as client:
        client.send(f"GET /streaming/small {version}\r\nHost: x\r\n\r\n".encode())
        assert (await client.reply()).status == 505
        assert await client.end() == b""


@pytest.mark.asyncio
async def test_server_header_reveals_no_version() -> None:
    async with serving() as server:
        replies = [await fetch(server.port, target) for target in ("/metrics", "/varz", "x")]
        async with Client(server.port) as client:
            client.send(b"bad\r\n\r\n")
            replies.append(await client.reply())
    assert {reply.headers["server"] for reply in replies} == {"nats-streaming-server"}


@pytest.mark.asyncio
async def test_keep_alive_and_pipelined_requests_are_answered_in_order() -> None:
    async with serving() as server, Client(server.port) as client:
        for number in range(3):
            client.ask(f"/streaming/serverz?{number}")
            assert json.loads((await client.reply()).body) == {"q": str(number)}
        client.send(b"".join(b"GET /streaming/serverz?%d HTTP/1.1\r\nHost: x\r\n\r\n" % n for n in range(200)))
        assert [json.loads((await client.reply()).body)["q"] for _ in range(200)] == [str(n) for n in range(200)]


@pytest.mark.asyncio
async def test_connection_close_header_is_honoured() -> None:
    async with serving() as server:
        for lines in (("Connection: close",), ("Connection: TE", "connection: x, Close")):
            async with Client(server.port) as client:
                client.ask("/streaming/small", "GET", *lines)
                assert (await client.reply()).body == b"small"
                assert await client.end() == b""


@pytest.mark.asyncio
async def test_endpoint_exception_is_logged_and_gives_a_generic_error(caplog: pytest.LogCaptureFixture) -> None:
    pages = Pages()

    def fails(_query: str) -> EndpointResponse:
        raise ValueError("secret")

    pages.pages["/streaming/bad"] = fails
    async with serving(pages) as server, Client(server.port) as client:
        client.ask("/streaming/bad?token=secret")
        reply = await client.reply()
        client.ask("/streaming/small")
        assert (await client.reply()).status == 200
    assert reply.status == 500
    assert "secret" not in reply.text
    assert [record.getMessage() for record in caplog.records] == ["monitoring request failed: path=/streaming/bad"]


@pytest.mark.asyncio
async def test_exception_during_a_response_is_visible_as_truncation(caplog: pytest.LogCaptureFixture) -> None:
    pages = Pages()

    def pieces() -> Iterator[str]:
        for _ in range(200):
            yield "x" * 1000
        raise ValueError("broken")

    pages.pages["/streaming/bad"] = lambda query: text_page(pieces())
    async with serving(pages) as server:
        with pytest.raises(asyncio.IncompleteReadError):
            await fetch(server.port, "/streaming/bad")
        assert (await fetch(server.port, "/streaming/small")).status == 200
    assert [record.levelno for record in caplog.records] == [logging.ERROR]


async def ticks(loop_turns: list[int]) -> None:
    """Count loop iterations, as a background task."""
    while True:
        loop_turns[0] += 1
        await asyncio.sleep(0)


@pytest.mark.spec("O311")
@pytest.mark.asyncio
@pytest.mark.parametrize("readers", [1, 4])
async def test_chunks_produced_per_loop_iteration_are_bounded(readers: int) -> None:
    turns = [0]
    made_in: list[int] = []
    pages = Pages()

    def pieces() -> Iterator[str]:
        for piece in Producer(100, costs_ns=TIME_SLICE_NS).page("").body:
            made_in.append(turns[0])
            yield piece

    pages.pages["/streaming/slow"] = lambda query: text_page(pieces())
    async with serving(pages) as server:
        ticking = asyncio.create_task(ticks(turns))
        replies = await asyncio.gather(*(fetch(server.port, "/streaming/slow") for _ in range(readers)))
        ticking.cancel()
    assert {reply.body for reply in replies} == {b"x" * 100_000}
    most = max(made_in.count(turn) for turn in set(made_in))
    assert (
        most <= 2 * PRODUCE_NS // TIME_SLICE_NS
    )  # a second response may start in the loop iteration in which the first one ends
    assert len(made_in) == 100 * readers


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_large_response_is_produced_only_as_fast_as_it_is_read() -> None:
    pages = Pages()
    producer = Producer(800, "x" * CHUNK_BYTES)
    pages.pages["/streaming/huge"] = producer.page
    turns = [0]
    async with serving(pages, limits=HttpLimits(write_s=0.3, large_responses_max=1)) as server:
        ticking = asyncio.create_task(ticks(turns))
        async with Client(server.port) as client:
            client.writer.transport.pause_reading()
            client.ask("/streaming/huge")
            await until(lambda: producer.is_closed)
            assert 0 < producer.produced < 400  # only as much as the kernel buffers
            assert turns[0] > 100
        assert server.connection_count == 0
        whole = await fetch(server.port, "/streaming/huge")  # the slot for large responses is free again
        ticking.cancel()
    assert len(whole.body) == 800 * CHUNK_BYTES


@pytest.mark.asyncio
async def test_response_has_an_overall_timeout() -> None:
    pages = Pages()
    producer = Producer(10**9, "x" * CHUNK_BYTES)
    pages.pages["/streaming/endless"] = producer.page
    async with serving(pages, limits=HttpLimits(response_s=0.3)) as server:
        with pytest.raises(asyncio.IncompleteReadError):
            await fetch(server.port, "/streaming/endless")
        await until(lambda: producer.is_closed)
        assert (await fetch(server.port, "/streaming/small")).status == 200


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_response_generation_stops_when_the_client_disconnects() -> None:
    pages = Pages()
    producer = Producer(10**9)
    pages.pages["/streaming/endless"] = producer.page
    async with serving(pages) as server:
        async with Client(server.port) as client:
            client.ask("/streaming/endless")
            await client.reader.readexactly(100_000)
        await until(lambda: producer.is_closed)
        await until(lambda: server.connection_count == 0)


@pytest.mark.asyncio
async def test_concurrent_large_responses_are_limited_but_small_ones_are_not() -> None:
    pages = Pages()
    stuck = Producer(800, "x" * CHUNK_BYTES)
    pages.pages["/streaming/huge"] = stuck.page
    later = Producer(100)
    pages.pages["/streaming/long"] = later.page
    async with serving(pages, limits=HttpLimits(large_responses_max=1)) as server, Client(server.port) as first:
        first.writer.transport.pause_reading()
        first.ask("/streaming/huge")
        await until(lambda: stuck.produced > 2)
        async with Client(server.port) as second:
            second.ask("/streaming/long")
            await until(lambda: later.produced == HEAD_PIECES)
            assert (await fetch(server.port, "/streaming/small")).status == 200
            assert (await fetch(server.port, "/healthz?kind=live")).status == 200
            assert later.produced == HEAD_PIECES
            first.writer.transport.abort()
            assert (await second.reply()).body == b"x" * 100_000


@pytest.mark.asyncio
async def test_request_that_waits_too_long_for_a_large_response_gets_503() -> None:
    pages = Pages()
    stuck = Producer(800, "x" * CHUNK_BYTES)
    pages.pages["/streaming/huge"] = stuck.page
    async with (
        serving(pages, limits=HttpLimits(large_responses_max=1, response_wait_s=0.1)) as server,
        Client(server.port) as first,
    ):
        first.writer.transport.pause_reading()
        first.ask("/streaming/huge")
        await until(lambda: stuck.produced > 2)
        reply = await fetch(server.port, "/streaming/huge")
    assert reply.status == 503
    assert reply.text == "503 too many concurrent large responses, try again later\n"


@pytest.mark.spec("O302")
@pytest.mark.asyncio
async def test_port_in_use_fails_the_second_server_only() -> None:
    async with serving() as first:
        with pytest.raises(MonitorPortError, match=f"listen tcp {HOST}:{first.port}: bind: address already in use$"):
            async with serving(port=first.port):
                pass
        assert (await fetch(first.port, "/metrics")).status == 200


@pytest.mark.asyncio
async def test_stop_closes_all_connections_and_is_idempotent() -> None:
    pages = Pages()
    stuck = Producer(800, "x" * CHUNK_BYTES)
    pages.pages["/streaming/huge"] = stuck.page
    async with (
        serving(pages) as server,
        Client(server.port) as idle,
        Client(server.port) as partial,
        Client(server.port) as reader,
    ):
        idle.ask("/streaming/small")
        await idle.reply()
        partial.send(b"GET /streaming/small HT")
        reader.writer.transport.pause_reading()
        reader.ask("/streaming/huge")
        await until(lambda: stuck.produced > 2 and server.connection_count == 3)
        async with asyncio.timeout(10):
            await server.stop()
        assert server.connection_count == 0
        assert await idle.end() == b""
        assert await partial.end() == b""
        assert stuck.is_closed
        assert not is_served(server.port)
        await server.stop()


@pytest.mark.asyncio
async def test_stop_lets_a_response_in_progress_finish() -> None:
    pages = Pages()
    producer = Producer(100, costs_ns=TIME_SLICE_NS)
    pages.pages["/streaming/slow"] = producer.page
    async with (
        serving(pages, limits=HttpLimits(stop_s=1000)) as server,
        Client(server.port) as idle,
        Client(server.port) as client,
    ):
        idle.ask("/streaming/small")
        await idle.reply()
        client.ask("/streaming/slow")
        await until(lambda: producer.produced > 2)
        async with asyncio.timeout(20):
            reply, _ = await asyncio.gather(client.reply(), server.stop())
        assert reply.body == b"x" * 100_000
        assert await client.end() == b""
        assert await idle.end() == b""


@pytest.mark.asyncio
async def test_stopping_a_stopped_server_is_harmless() -> None:
    async with serving() as server:
        pass
    await server.stop()
