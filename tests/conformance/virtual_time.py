"""Runs a conformance test in virtual time, for rules about timers that a stalled machine would appear to break.

The clients are the usual ones. They reach a real leader and store through the simulation's NATS server, which has no
faults here, and the clock advances only while everybody waits.
"""

import asyncio
import functools
import inspect
import logging
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from tests.conformance.steps import Clients
from tests.simulation.network import Network, Socket
from tests.support.clocks.moved_loop import MovedLoop
from tests.support.leader.harness import MAX_PAYLOAD, Leader, RecordingConnection


class _Connection(RecordingConnection):
    """Connects a leader to the network."""

    def __init__(self, leader: Leader, network: Network) -> None:
        super().__init__([])
        self._leader, self.socket = leader, Socket(network, "nats", leader.loop, MAX_PAYLOAD)
        self.socket.protocol = self

    def subscribe(self, subject: str, *, only_new: bool = False) -> int:
        sid = super().subscribe(subject)
        self.socket.write(f"SUB {subject} {sid}\r\n".encode())
        return sid

    def unsubscribe(self, sid: int) -> None:
        self.socket.write(b"UNSUB %d\r\n" % sid)

    def write(self, parts: Sequence[bytes]) -> bool:
        self.socket.write(b"".join(parts))
        return self.socket.is_up

    def pause_reading(self) -> None:
        self.socket.pause_reading()

    def resume_reading(self) -> None:
        self.socket.resume_reading()

    def data_received(self, data: bytes) -> None:
        self._leader.feed_once(data)
        if self._leader.parser.work_left <= 0:
            self.socket.receive(b"")  # the rest is parsed with the next read


class VirtualServer:
    """A server that can be restarted if it has a directory. Its NATS server outlives it."""

    def __init__(self, options: Sequence[str], directory: Path | None) -> None:
        self.loop = MovedLoop()
        self.loop.create_connection = self._connect
        self.leader: Leader | None = None
        self._options, self._directory = evaluate(parse(options, FLAGS).given, {}).options, directory
        self._network = Network(self.loop.clock)

    async def start(self) -> None:
        """Open the store and begin to serve."""
        self.leader = leader = Leader(loop=self.loop, directory=self._directory)
        leader.options, leader.nats = self._options, _Connection(leader, self._network)
        await leader.build().begin()

    async def end(self, how: str) -> None:
        """Stop or kill the server. A kill loses everything that is not in the log."""
        leader = self.leader
        assert leader.leadership.components.watchdog.found == 0
        if how == "stop":
            await leader.leadership.stop()
        leader.nats.socket.disconnect()
        leader.leadership.end()
        leader.log.crash(committed=0)
        await asyncio.sleep(0.01)  # everything that it sent arrives
        leader.store.close()
        assert (self.loop.errors, leader.fatal) == ([], [])

    async def restart(self, how: str) -> None:
        await self.end(how)
        await self.start()

    async def _connect(self, factory: Callable[[], asyncio.Protocol], *_: object) -> tuple[Socket, asyncio.Protocol]:
        socket = Socket(self._network, "nats", self.loop, MAX_PAYLOAD)
        socket.protocol = factory()
        socket.protocol.connection_made(socket)
        socket.receive(b'INFO {"headers": true, "max_payload": %d}\r\n' % MAX_PAYLOAD)
        return socket, socket.protocol


def in_virtual_time(*options: str) -> Callable[[Callable[..., Awaitable[None]]], Callable[..., None]]:
    """Run a test against its own server with these options, which serves its `client` and `clients` arguments.

    The `server` argument is the `VirtualServer`, and its log is in `caplog`.
    """

    def decorate(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
        parameters = inspect.signature(test).parameters

        async def serve(server: VirtualServer, arguments: dict[str, object]) -> None:
            await server.start()
            async with Clients("nats://virtual:4222") as clients:
                client = await clients.connect() if "client" in parameters else None
                arguments |= {"server": server, "clients": clients, "client": client}
                await test(**{name: arguments[name] for name in parameters})
            await server.end("stop")

        @functools.wraps(test)
        def run(**arguments: object) -> None:
            arguments["caplog"].set_level(logging.INFO)
            server = VirtualServer(options, arguments.get("tmp_path"))
            try:
                server.loop.run_task(serve(server, arguments), within_s=600)
            finally:
                server.leader.store.close()

        names = {"tmp_path" if name == "server" else name for name in (*parameters, "caplog")} - {"client", "clients"}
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


def reload(server, **settings):
    server.leader.leadership.adopt_limits(server.leader.options.limits.model_copy(update=settings))
