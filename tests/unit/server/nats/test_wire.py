"""The socket protocol below the NATS connection, with a real socket pair as its transport."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from server.errors import ProtocolError
from server.nats.wire import Wire


class Owner:
    """Records the wire's callbacks."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.lost: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def writing_paused(self) -> None:
        self.events.append("paused")

    def writing_resumed(self) -> None:
        self.events.append("resumed")

    def transport_lost(self, reason: str) -> None:
        self.lost.set_result(reason)


class Parser:
    """Keeps the data it receives, and raises an exception on request."""

    def __init__(self, error: Exception | None = None) -> None:
        self.data: list[bytes] = []
        self.error = error
        self.turns_left = 0
        """So often it says that it has not taken everything."""
        self.idle = asyncio.Event()

    def on_data(self, data: bytes) -> bool:
        self.data.append(data)
        if self.error is not None:
            raise self.error
        self.turns_left -= 1
        if self.turns_left < 0:
            self.idle.set()
        return self.turns_left >= 0


@asynccontextmanager
async def wired(parser: Parser) -> AsyncIterator[tuple[Wire, Owner, socket.socket]]:
    """Yield a wire on one end of a socket pair, its owner, and the other end."""
    loop = asyncio.get_running_loop()
    ours, theirs = socket.socketpair()
    theirs.setblocking(False)
    transport, _ = await loop.create_connection(asyncio.Protocol, sock=ours)
    owner = Owner()
    wire = Wire(transport, parser, owner)
    transport.set_protocol(wire)
    try:
        yield wire, owner, theirs
    finally:
        transport.abort()
        theirs.close()
        await asyncio.wait_for(owner.lost, 10)


@pytest.mark.asyncio
async def test_received_data_is_passed_on_before_eof_is_reported() -> None:
    parser = Parser()
    async with wired(parser) as (wire, owner, theirs):
        theirs.send(b"PING\r\nMS")
        theirs.shutdown(socket.SHUT_WR)
        assert await asyncio.wait_for(owner.lost, 10) == "EOF"
    assert b"".join(parser.data) == b"PING\r\nMS"
    assert wire.has_received


@pytest.mark.asyncio
async def test_later_reads_do_not_overwrite_earlier_ones() -> None:
    sent = bytes(range(251)) * 10_000
    parser = Parser()
    loop = asyncio.get_running_loop()
    async with wired(parser) as (_, _, theirs):
        sending = loop.create_task(loop.sock_sendall(theirs, sent))
        while sum(map(len, parser.data)) < len(sent):
            parser.idle.clear()
            await asyncio.wait_for(parser.idle.wait(), 10)
        await sending
    assert b"".join(parser.data) == sent


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("error", "logged", "has_traceback"),
    [
        (ProtocolError("unknown line", line=b"HELO x"), "b'HELO x'", False),
        (KeyError("bug"), "reading from the NATS server failed", True),
    ],
)
async def test_parser_exception_is_logged_and_closes_the_transport(
    error: Exception, logged: str, has_traceback: bool, caplog: pytest.LogCaptureFixture
) -> None:
    parser = Parser(error)
    async with wired(parser) as (_, owner, theirs):
        theirs.send(b"x")
        reason = await asyncio.wait_for(owner.lost, 10)
    assert str(error) in reason
    (record,) = caplog.records
    assert logged in record.getMessage()
    assert (record.exc_info is not None) is has_traceback


@pytest.mark.asyncio
@pytest.mark.parametrize("pauses", [False, True])
async def test_nothing_is_read_until_the_parser_has_consumed_its_input(pauses: bool) -> None:
    parser = Parser()
    parser.turns_left = 5
    async with wired(parser) as (wire, _, theirs):
        theirs.send(b"first")
        while not parser.data:
            await asyncio.sleep(0)
        theirs.send(b"second")
        if pauses:
            wire.pause_reading()
            wire.resume_reading()
            wire.pause_reading()
            before = list(parser.data)
            for _ in range(20):
                await asyncio.sleep(0)
            assert parser.data == before
            wire.resume_reading()
        while len(parser.data) < 7:
            await asyncio.sleep(0)
        assert parser.data == [b"first", *[b""] * 5, b"second"]


@pytest.mark.asyncio
async def test_nothing_is_parsed_after_an_abort() -> None:
    """The TLS layer may still deliver data that it had decrypted."""
    parser = Parser()
    async with wired(parser) as (wire, _, _):
        wire.abort("first")
        wire.data_received(b"late")
    assert parser.data == []


@pytest.mark.asyncio
async def test_first_abort_reason_is_reported() -> None:
    async with wired(Parser()) as (wire, owner, _):
        wire.abort("cause")
        wire.abort("consequence")
        assert await asyncio.wait_for(owner.lost, 10) == "cause"


@pytest.mark.asyncio
async def test_owner_is_notified_when_writing_pauses_and_resumes() -> None:
    async with wired(Parser()) as (wire, owner, theirs):
        transport = wire._transport
        transport.set_write_buffer_limits(high=1024)
        payload = b"x" * (4 << 20)
        transport.write(payload)
        assert owner.events == ["paused"]
        missing = len(payload)
        loop = asyncio.get_running_loop()
        while missing:
            missing -= len(await asyncio.wait_for(loop.sock_recv(theirs, 1 << 20), 10))
        assert owner.events == ["paused", "resumed"]
