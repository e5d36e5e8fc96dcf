"""Covers server/monitoring/http/events.py: the event stream, as its readers see it."""

import asyncio
import logging

import pytest

from server.monitoring.http.limits import HttpLimits
from tests.unit.server.monitoring.http_harness import DEADLINE_S, Client, Pages, fetch, serving, until

TARGET = "/streaming/events"
QUICK = HttpLimits(event_s=0.001)


class Events(Pages):
    """Events are numbers; each says how often one was made."""

    def __init__(self, size: int = 0) -> None:
        super().__init__()
        self.made = 0
        self.size = size
        self.event = self.make

    def make(self):
        self.made += 1
        return [str(self.made), "", " " * self.size]


async def next_event(client: Client) -> int:
    """The number that the next event has; what stands around it is the stream's and HTTP's."""
    async with asyncio.timeout(DEADLINE_S):
        text = await client.reader.readuntil(b"\n\n")
    return int(text.rpartition(b"data: ")[2])


def is_made() -> bool:
    """Whether anything works for the stream."""
    return any(task.get_name() == "monitoring events" for task in asyncio.all_tasks())


@pytest.mark.asyncio
async def test_events_are_made_once_for_all_readers() -> None:
    """Readers get the same events, one after the other, and a new one has not to wait for its first."""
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


@pytest.mark.asyncio
async def test_nothing_is_made_without_readers() -> None:
    """O311: neither before the first reader nor after the last one; the next one begins it again."""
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


@pytest.mark.asyncio
async def test_too_many_readers() -> None:
    """O311: one more is refused, and accepted when another one has left."""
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
async def test_a_stop_ends_the_stream_in_order() -> None:
    """The last chunk comes, and the connection is closed: the stop does not wait until it may cut."""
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
async def test_a_stop_ends_a_stream_that_has_only_begun() -> None:
    """Whatever the stream waits for at that moment."""
    for turns in range(12):
        async with serving(Events(), limits=HttpLimits(stop_s=1000.0)) as server, Client(server.port) as client:
            client.ask(TARGET)
            await until(lambda: server.connection_count)
            for _ in range(turns):
                await asyncio.sleep(0)
            async with asyncio.timeout(DEADLINE_S):
                await server.stop()


@pytest.mark.asyncio
async def test_a_reader_that_does_not_read_is_cut_off() -> None:
    """O311: others do not notice it."""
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
async def test_a_failure_ends_the_stream(caplog: pytest.LogCaptureFixture) -> None:
    """The failure is logged, and the next reader starts a new event stream."""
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
