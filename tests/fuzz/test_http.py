"""On any input, the monitoring port responds or closes the connection, and keeps serving (O303, O305, O311)."""

import asyncio
import logging
import random
import re
from collections.abc import Callable
from contextlib import suppress

import pytest

from server.monitoring.http.limits import HttpLimits
from tests.support.network.ports import HOST
from tests.unit.server.monitoring.http_harness import DEADLINE_S, Client, Pages, fetch, serving, text_page, until

SEED = 611
INPUTS = 1500
AT_ONCE = 50
"""The number of concurrent connections. Most inputs are incomplete requests, which last until the timeout."""

ALLOWED_STATUSES = {b"200", b"204", b"301", b"400", b"404", b"405", b"414", b"431", b"502", b"503", b"505"}

METHODS = [b"GET"] * 8 + [b"HEAD", b"POST", b"get", b"PRI", b"CONNECT", b"G\x00T", b""]
PATHS = [
    b"/",
    b"/varz",
    b"/streaming/small",
    b"/streaming/long",
    b"/streaming/",
    b"/metrics",
    b"/healthz",
    b"*",
    b"http://h/x",
]
VERSIONS = [b"HTTP/1.1"] * 8 + [b"HTTP/1.0", b"HTTP/2.0", b"HTTP/0.9", b"HTTP/1.", b""]
HEADERS = [
    b"Host: x",
    b"Connection: close",
    b"Connection: Upgrade\r\nUpgrade: websocket",
    b"Connection: keep-alive",
    b"Content-Length: 0",
    b"Content-Length: 5",
    b"Content-Length: -1",
    b"Content-Length: 99999999999999999999999",
    b"Content-Length: 1\r\nContent-Length: 2",
    b"Transfer-Encoding: chunked",
    b"Transfer-Encoding: chunked, gzip",
    b"Content-Encoding: gzip",
    b"Expect: 100-continue",
    b"X-Long: " + b"y" * 9000,
    b": empty",
    b" folded",
    b"X:\x00",
]
BODIES = [b"", b"", b"hello", b"5\r\nhello\r\n0\r\n\r\n", b"ffffffffffffffffff\r\n", b"\x1f\x8b\x08garbage"]


def some_bytes(choice: random.Random, most: int) -> bytes:
    """Return random bytes, which are sometimes all printable."""
    size = choice.randint(0, most)
    return choice.randbytes(size) if choice.random() < 0.5 else bytes(choice.choices(range(32, 127), k=size))


def request(choice: random.Random) -> bytes:
    """Return a random HTTP request, which may be invalid."""
    path = choice.choice(PATHS)
    if choice.random() < 0.3:
        path += (
            b"?"
            + choice.choice([b"kind=", b"callback=", b"channel=", b"limit=", b"%", b"&&="])
            + some_bytes(choice, 40)
        )
    elif choice.random() < 0.1:
        path += b"/" + some_bytes(choice, 40)
    headers = choice.choices(HEADERS, k=choice.randint(0, 4))
    line = b" ".join((choice.choice(METHODS), path, choice.choice(VERSIONS)))
    return b"\r\n".join((line, *headers, b"", b"")) + choice.choice(BODIES)


def damaged(choice: random.Random, data: bytes) -> bytes:
    """Return `data` with some bytes changed, added, removed or duplicated."""
    result = bytearray(data)
    for _ in range(choice.randint(1, 4)):
        at = choice.randint(0, len(result))
        until_ = min(len(result), at + choice.randint(0, 8))
        match choice.randrange(4):
            case 0:
                result[at:until_] = choice.randbytes(until_ - at)
            case 1:
                result[at:at] = some_bytes(choice, 8)
            case 2:
                del result[at:until_]
            case _:
                result[at:at] = result[at:until_] * choice.randint(1, 300)
    return bytes(result)


def pieces(choice: random.Random) -> list[bytes]:
    """Return the input of one connection, split into separate writes."""
    kinds: list[Callable[[], bytes]] = [
        lambda: some_bytes(choice, 3000),
        lambda: b"".join(request(choice) for _ in range(choice.randint(1, 60))),
        lambda: damaged(choice, request(choice)),
        lambda: damaged(choice, b"".join(request(choice) for _ in range(3))),
        lambda: b"GET /" + some_bytes(choice, 3000) + b" HTTP/1.1\r\nHost: x\r\n\r\n",
    ]
    data = choice.choice(kinds)()
    cuts = sorted(choice.randint(0, len(data)) for _ in range(choice.randint(0, 5)))
    return [data[start:end] for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]


class FakeChild:
    """A fake NATS monitoring port, which answers each request and records the malformed ones."""

    def __init__(self) -> None:
        self.bad: list[bytes] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        expected = rb"[!-~]+ /[!-~]* HTTP/1\.1\r\nHost: 127\.0\.0\.1:\d+\r\nConnection: close\r\n\r\n"
        with suppress(OSError, asyncio.IncompleteReadError):
            head = await reader.readuntil(b"\r\n\r\n")
            if re.fullmatch(expected, head) is None:
                self.bad.append(head)
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"[: -2 if head.startswith(b"HEAD ") else None])
            await writer.drain()
        writer.close()


async def converse(port: int, writes: list[bytes]) -> bytes:
    """Send the data, and return everything that is received until the server closes the connection."""
    async with Client(port) as client:
        ended = asyncio.ensure_future(client.end())
        for data in writes:
            if not client.writer.is_closing():
                client.send(data)
            await asyncio.sleep(0)
        return await ended


@pytest.mark.slow  # a pause of the process exceeds the limits for a request
@pytest.mark.asyncio
async def test_random_requests_do_not_disturb_the_monitoring_port_or_the_nats_server(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Each request gets an HTTP response or a closed connection, and causes no warning in the log.

    The monitoring port proxies some endpoints to the NATS server, and must not forward a malformed request.
    """
    choice = random.Random(SEED)
    inputs = [pieces(choice) for _ in range(INPUTS)]
    pages = Pages()
    pages.pages["/streaming/long"] = lambda query: text_page("x" * 1000 for _ in range(20))
    child = FakeChild()
    upstream = await asyncio.start_server(child.serve, HOST, 0)
    child_port = upstream.sockets[0].getsockname()[1]
    limits = HttpLimits(head_s=0.2, idle_s=0.2, write_s=5)
    async with serving(pages, has_child=True, child_port=lambda: child_port, limits=limits) as server:
        for first in range(0, INPUTS, AT_ONCE):
            batch = inputs[first : first + AT_ONCE]
            async with asyncio.timeout(DEADLINE_S):
                answers = await asyncio.gather(*(converse(server.port, writes) for writes in batch))
            for writes, answer in zip(batch, answers, strict=True):
                statuses = set(re.findall(rb"HTTP/\d\.\d (\d+) ", answer))
                assert not answer or answer.startswith(b"HTTP/"), writes
                assert statuses <= ALLOWED_STATUSES, writes
            assert (await fetch(server.port, "/streaming/small")).body == b"small"
            assert (await fetch(server.port, "/varz")).body == b"ok"
        await until(lambda: server.connection_count == 0)
    upstream.close()
    await upstream.wait_closed()
    assert child.bad == []
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []
