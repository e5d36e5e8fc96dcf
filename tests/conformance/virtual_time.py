"""Runs a conformance test in virtual time, for rules about timers that a stalled machine would appear to break.

The clients are the usual ones. They reach a real leader and store through a NATS server in memory, and the clock
advances only while everybody waits.
"""

import asyncio
import functools
import inspect
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from tests.conformance.steps import Clients
from tests.support.leader_harness import MAX_PAYLOAD, Leader, parse_frames

LATENCY_S: Final = 0.001
"""The delay between a client and the NATS server, in each direction."""

NO_RESPONDERS: Final = b"NATS/1.0 503\r\n\r\n"


class _Connection:
    """A connection to the NATS server, and the asyncio transport of its client. `subjects` are by subscription ID."""

    def __init__(self, nats: "_Nats", send: Callable[[bytes], object], subjects: dict[Any, str]) -> None:
        self.nats, self.send, self.subjects = nats, send, subjects
        self.protocol = asyncio.Protocol()
        self._is_closed = False

    def write(self, data: bytes) -> None:
        self.nats.loop.call_later(LATENCY_S, self._carry_out, data)

    def _carry_out(self, data: bytes) -> None:
        match data.partition(b"\r\n")[0].decode().split():
            case ["PUB", *_]:
                self.nats.publish(self, data)
            case ["SUB", subject, *_queue, sid]:
                self.subjects[sid] = subject
            case ["UNSUB", sid]:
                self.subjects.pop(sid, None)
            case ["PING"]:
                self.send(b"PONG\r\n")
            case words:
                assert words[0] == "CONNECT", words

    def get_extra_info(self, _name: str) -> None:
        return None

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self.nats.loop.call_later(LATENCY_S, self.subjects.clear)
            self.nats.loop.call_later(3 * LATENCY_S, self.protocol.connection_lost, None)


class _Nats:
    """Routes messages between the leader and its clients."""

    def __init__(self, leader: Leader) -> None:
        self.loop, self._leader, self._unread = leader.loop, leader, b""
        self._connections = [server := _Connection(self, self._to_server, leader.nats.subjects)]
        leader.nats.intercept = lambda data: self.publish(server, data) or b""
        self.loop.create_connection = self._connect

    async def _connect(self, factory: Callable[[], asyncio.Protocol], *_: object) -> tuple[object, object]:
        protocol = factory()
        connection = _Connection(self, functools.partial(self.loop.call_later, LATENCY_S, protocol.data_received), {})
        connection.protocol = protocol
        self._connections.append(connection)
        protocol.connection_made(connection)
        connection.send(b'INFO {"headers": true, "max_payload": %d}\r\n' % MAX_PAYLOAD)
        return connection, protocol

    def publish(self, sender: _Connection, data: bytes) -> None:
        for subject, reply, payload in parse_frames(data):
            receivers = [(one, sid) for one in self._connections for sid in _sids(one, subject)]
            for one, sid in receivers:
                line = " ".join(filter(None, ("MSG", subject, str(sid), reply)))
                one.send(b"%b %d\r\n%b\r\n" % (line.encode(), len(payload), payload))
            for sid in _sids(sender, reply) if reply and not receivers else ():
                size = len(NO_RESPONDERS)
                sender.send(f"HMSG {reply} {sid} {size} {size}\r\n".encode() + NO_RESPONDERS + b"\r\n")

    def _to_server(self, data: bytes) -> None:
        if not self._unread:
            self.loop.call_soon(self._read)
        self._unread += data

    def _read(self) -> None:
        if not self._leader.nats.is_reading:
            self.loop.call_later(LATENCY_S, self._read)
            return
        data, self._unread = self._unread, b""
        self._leader.feed_once(data)
        if self._leader.core.work_left <= 0:
            self.loop.call_soon(self._read)


def _sids(connection: _Connection, subject: str) -> list[object]:
    """The matching subscriptions. Wildcards occur only as the last token."""
    parent = subject.rpartition(".")[0]
    return [
        sid
        for sid, pattern in connection.subjects.items()
        if pattern in (subject, f"{parent}.*") or (pattern.endswith(">") and subject.startswith(pattern[:-1]))
    ]


def in_virtual_time(*options: str) -> Callable[[Callable[..., Awaitable[None]]], Callable[..., None]]:
    """Run a test against its own server with these options, which also serves its `client` and `clients` arguments.

    The server's log is in `caplog`.
    """

    def decorate(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
        parameters = inspect.signature(test).parameters

        async def with_clients(**arguments: object) -> None:
            async with Clients("nats://virtual:4222") as clients:
                arguments |= {"clients": clients, "client": await clients.connect() if "client" in parameters else None}
                await test(**{name: arguments[name] for name in parameters})

        @functools.wraps(test)
        def run(caplog: pytest.LogCaptureFixture, **arguments: object) -> None:
            caplog.set_level(logging.INFO)
            leader = Leader()
            leader.options = evaluate(parse(options, FLAGS).given, {}).options
            _Nats(leader)
            try:
                leader.begin().loop.run_task(with_clients(caplog=caplog, **arguments), within_s=600)
                assert leader.leadership.components.watchdog.found == 0
                leader.stop()
                assert (leader.loop.errors, leader.fatal) == ([], [])
            finally:
                leader.store.close()

        names = {*parameters, "caplog"} - {"client", "clients"}
        run.__signature__ = inspect.Signature(
            [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY) for name in sorted(names)]
        )
        return run

    return decorate


async def logged(caplog: pytest.LogCaptureFixture, text: str) -> None:
    """Wait until the server has logged the text."""
    async with asyncio.timeout(60):
        while not any(text in message for message in caplog.messages):
            await asyncio.sleep(0.01)
