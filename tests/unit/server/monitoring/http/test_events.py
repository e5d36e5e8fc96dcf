"""The server-sent event stream, as its readers see it."""

import asyncio
import logging

import pytest

from server.monitoring.http.limits import HttpLimits
from tests.unit.server.monitoring.http_harness import DEADLINE_S, Client, Pages, fetch, serving, until

TARGET = "/streaming/events"
QUICK = HttpLimits(event_s=0.001)


class Events(Pages):
    """Endpoints whose events are consecutive numbers."""

    def __init__(self, size: int = 0) -> None:
        super().__init__()
        self.made = 0
        self.size = size
        self.event = self.make

    def make(self):
        self.made += 1
        return [str(self.made), "", " " * self.size]


async def next_event(client: Client) -> int:
    """Read the next event and return its number."""
    async with asyncio.timeout(DEADLINE_S):
        text = await client.reader.readuntil(b"\n\n")
    return int(text.rpartition(b"data: ")[2])


def is_made() -> bool:
    """Whether the task that produces events is running."""
    return any(task.get_name() == "monitoring events" for task in asyncio.all_tasks())


@pytest.mark.asyncio
async def test_events_are_produced_once_for_all_readers() -> None:
    pages = Events()
    async with serving(pages, limits=QUICK) as server, Client(server.port) as one:
        one.ask(TARGET)
        head = await one.reader.readuntil(b"\r\n\r\n")
        assert b"Content-Type: text/event-stream; charset=utf-8\r\n" in head
        assert b"Cache-Control: no-store\r\n" in head
        async with Client(server.port) as other:
            other.ask(TARGET)
            first = await next_event(other)
            seen = [await next_event(other) for _ in range(20)]
            assert seen == [*range(first + 1, first + 21)]
        assert [await next_event(one) for _ in range(20)] == [*range(1, 21)]


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_no_events_are_produced_without_readers() -> None:
    pages = Events()
    async with serving(pages, limits=QUICK) as server:
        assert (await fetch(server.port, "/streaming/small")).status == 200
        assert (await fetch(server.port, TARGET, "HEAD")).headers["content-type"].startswith("text/event-stream")
        assert pages.made == 0
        for _ in range(2):
            async with Client(server.port) as client:
                client.ask(TARGET)
                await next_event(client)
                assert is_made()
            await until(lambda: not is_made())


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_reader_beyond_the_limit_is_refused_until_another_leaves() -> None:
    limits = HttpLimits(event_s=0.001, event_clients_max=1)
    async with serving(Events(), limits=limits) as server:
        async with Client(server.port) as client:
            client.ask(TARGET)
            await next_event(client)
            refused = await fetch(server.port, TARGET)
            assert (refused.status, refused.text) == (503, "503 too many concurrent clients of /streaming/events\n")
        await until(lambda: not server.connection_count)
        async with Client(server.port) as client:
            client.ask(TARGET)
            assert await next_event(client)


@pytest.mark.asyncio
async def test_stop_ends_the_stream_with_a_final_chunk() -> None:
    async with (
        serving(Events(), limits=HttpLimits(event_s=0.001, stop_s=1000.0)) as server,
        Client(server.port) as client,
    ):
        client.ask(TARGET)
        await next_event(client)
        async with asyncio.timeout(DEADLINE_S):
            await server.stop()
        assert (await client.end()).endswith(b"\r\n0\r\n\r\n")


@pytest.mark.asyncio
async def test_stop_ends_a_stream_that_is_still_starting() -> None:
    for turns in range(12):
        async with serving(Events(), limits=HttpLimits(stop_s=1000.0)) as server, Client(server.port) as client:
            client.ask(TARGET)
            await until(lambda: server.connection_count)
            for _ in range(turns):
                await asyncio.sleep(0)
            async with asyncio.timeout(DEADLINE_S):
                await server.stop()


@pytest.mark.spec("O311")
@pytest.mark.asyncio
async def test_stalled_reader_is_disconnected_without_affecting_others() -> None:
    pages = Events(size=1 << 14)  # the kernel cuts off a reader too if a stall leaves its receive buffer full
    limits = HttpLimits(event_s=0.02, write_s=2.0)
    async with (
        serving(pages, limits=limits) as server,
        Client(server.port) as reader,
        Client(server.port) as sleeper,
    ):
        reader.ask(TARGET)
        sleeper.writer.transport.pause_reading()
        sleeper.ask(TARGET)
        await until(lambda: server.connection_count == 2)
        async with asyncio.timeout(DEADLINE_S):
            while server.connection_count == 2:
                await next_event(reader)
        assert await next_event(reader)


@pytest.mark.asyncio
async def test_failure_is_logged_and_ends_the_stream(caplog: pytest.LogCaptureFixture) -> None:
    pages = Events()
    pages.event = lambda: iter(lambda: 1 / 0, None)
    async with serving(pages, limits=QUICK) as server:
        with caplog.at_level(logging.ERROR):
            assert (await fetch(server.port, TARGET)).body == b""
        assert [record.message for record in caplog.records] == ["failed to build a monitoring event"]
        pages.event = pages.make
        async with Client(server.port) as client:
            client.ask(TARGET)
            assert await next_event(client) == 1
