"""Fetching the NATS server's `/varz`, and converting it to Prometheus metrics."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from server.monitoring.metrics import varz
from server.monitoring.metrics.varz import RESPONSE_MAX_BYTES, VARZ, fetch_varz, varz_lines
from tests.support.network.ports import HOST, free_port
from tests.unit.server.monitoring.metrics_harness import read

KEYS = (
    "cpu",
    "mem",
    "in_bytes",
    "in_msgs",
    "out_bytes",
    "out_msgs",
    "connections",
    "max_connections",
    "subscriptions",
    "slow_consumers",
)
PAGE = {
    "server_id": "NCHILD",
    "server_name": "n",
    "version": "2.10.0",
    **{key: number for number, key in enumerate(KEYS, 1)},
    "cpu": 2.5,
    "routes": 17,
    "slow_consumer_stats": {"clients": 0},
}

DEADLINE_S = 30.0
HEAD = b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n"
FETCHED = {"server_id": "N", "mem": 17, "cpu": 1.5, "cluster": {}}

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def test_selected_fields_become_gauges_labelled_with_the_server_id():
    found = read(varz_lines(PAGE))
    assert list(found) == [f"gnatsd_varz_{key}" for key in KEYS]
    assert {family.kind for family in found.values()} == {"gauge"}
    assert {name: family.values("server_id") for name, family in found.items()} == {
        f"gnatsd_varz_{key}": {("NCHILD",): PAGE[key]} for key in KEYS
    }
    assert [metric.labels for metric in VARZ.values()] == [("server_id",)] * len(KEYS)


@pytest.mark.parametrize("value", ["7", None, True, [7], {"bytes": 7}])
def test_non_numeric_fields_are_omitted(value):
    assert list(VARZ) == list(KEYS)
    assert set(read(varz_lines(PAGE | {"mem": value}))) == {f"gnatsd_varz_{key}" for key in KEYS if key != "mem"}


def test_document_without_known_fields_gives_no_metrics():
    assert varz_lines({}) == ""
    assert varz_lines({"server_id": "N", "in_bytes_total": 3}) == ""


def test_missing_id_is_an_empty_label():
    assert read(varz_lines({"mem": 5}))["gnatsd_varz_mem"].values("server_id") == {("",): 5}


def test_id_is_escaped():
    assert read(varz_lines({"mem": 5, "server_id": 'a"\n\\'}))["gnatsd_varz_mem"].labels() == {"server_id": 'a"\n\\'}


@asynccontextmanager
async def upstream(handler: Handler) -> AsyncIterator[int]:
    """Run a server and yield its port. All its connections must be closed at the end."""
    running: set[asyncio.Task[None]] = set()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await handler(reader, writer)
        except ConnectionError, asyncio.IncompleteReadError:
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
    """Return what `fetch_varz` makes of a server that sends this response and closes the connection."""

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.readuntil(b"\r\n\r\n")
        if requests is not None:
            requests.append(request)
        writer.write(answer)
        await sent(writer)

    async with upstream(handler) as port:
        return await fetch_varz(HOST, port)


async def sent(writer: asyncio.StreamWriter) -> None:
    """Flush the output and close the connection."""
    await writer.drain()
    writer.close()
    await writer.wait_closed()


@pytest.fixture(autouse=True)
def unhurried(monkeypatch):
    """Keep a busy machine from failing the tests. Tests of the timeout set their own value."""
    monkeypatch.setattr(varz, "TIMEOUT_S", DEADLINE_S)


@pytest.mark.asyncio
async def test_varz_is_fetched_with_http_1_0():
    """With HTTP/1.1 the response could be chunked, which `fetch_varz` cannot parse."""
    requests: list[bytes] = []
    assert await answered(HEAD + json.dumps(FETCHED).encode(), requests=requests) == FETCHED
    assert requests == [b"GET /varz HTTP/1.0\r\n\r\n"]


@pytest.mark.asyncio
async def test_response_may_arrive_byte_by_byte():
    answer = HEAD + json.dumps(FETCHED).encode()

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        for index in range(len(answer)):
            writer.write(answer[index : index + 1])
            await writer.drain()
        await sent(writer)

    async with upstream(handler) as port:
        assert await fetch_varz(HOST, port) == FETCHED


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
async def test_invalid_response_gives_none(answer):
    assert await answered(answer) is None


@pytest.mark.asyncio
@pytest.mark.parametrize(("surplus", "is_read"), [(0, True), (1, False), (RESPONSE_MAX_BYTES * 8, False)])
async def test_response_size_is_limited(surplus, is_read):
    document = json.dumps(FETCHED).encode()
    answer = HEAD + b" " * (RESPONSE_MAX_BYTES - len(HEAD) - len(document) + surplus) + document
    assert await answered(answer) == (FETCHED if is_read else None)


@pytest.mark.asyncio
async def test_unresponsive_server_times_out(monkeypatch):
    monkeypatch.setattr(varz, "TIMEOUT_S", 0.05)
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
async def test_unfinished_response_times_out(monkeypatch):
    monkeypatch.setattr(varz, "TIMEOUT_S", 0.2)
    is_over = asyncio.Event()

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(HEAD + json.dumps(FETCHED).encode())
        await is_over.wait()

    async with upstream(handler) as port:
        assert await fetch_varz(HOST, port) is None
        is_over.set()


@pytest.mark.asyncio
async def test_connection_reset_gives_none():

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.abort()

    async with upstream(handler) as port:
        assert await fetch_varz(HOST, port) is None


@pytest.mark.asyncio
async def test_connection_refused_gives_none():
    assert await fetch_varz(HOST, free_port()) is None


@pytest.mark.asyncio
async def test_port_0_gives_none_without_connecting(monkeypatch):

    async def refuse(*_address: object) -> None:
        raise AssertionError("a connection was tried")

    monkeypatch.setattr(asyncio, "open_connection", refuse)
    assert await fetch_varz(HOST, 0) is None


@pytest.mark.parametrize("form", [b'{\n  "mem": %b,\n  "cpu": %b,\n  "max_mem": 1\n}', b'call({"mem":%b,"cpu":%b})'])
def test_own_usage_is_added_to_mem_and_cpu_only(form: bytes) -> None:
    assert varz.add_usage(form % (b"14", b"0.1"), {"mem": 61, "cpu": 50.2}) == form % (b"75", b"50.3")
