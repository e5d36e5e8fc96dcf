"""A process that leads a cluster group: a real Leadership, whose loop, connection and log are simulated."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextvars import Context
from random import Random
from typing import Any, Final

from server.broker.ingest.callbacks import admit_nothing, handle_nothing
from server.broker.ingest.core import Core
from server.errors import NatsUnavailableError
from server.node.leader.leadership import Leadership
from tests.simulation.clock import Call, ProcessLoop, VirtualTime
from tests.simulation.moves.wires import Nats, Wired
from tests.support.leader_harness import parse_frames

MAX_PAYLOAD: Final = 64 * 1024
"""The NATS payload limit, in bytes. It is small, so that a channel is copied in several chunks."""


class LeaderLoop(ProcessLoop):
    """A process loop with the additional methods that a leader's tasks need."""

    def create_task(self, coroutine: Coroutine[Any, Any, Any], *, name: str = "") -> "asyncio.Task[Any]":
        """Start a task that may fail. Its creator is responsible for checking the result."""
        return self.run(coroutine)

    def call_later(
        self, delay_s: float, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> Call:
        """Call `delay_s` from now."""
        return self.call_at(self.time() + delay_s, callback, *args, context=context)


class Connection:
    """A leadership's connection to NATS, with the data read from it."""

    def __init__(self, process: "LeaderProcess", nats: Nats, name: str, server: int) -> None:
        self.max_payload = MAX_PAYLOAD
        self._process = process
        self._nats = nats
        self.wire = nats.connect(name, self._arrived, server)
        self._sids = 0
        self._unread: list[bytes] = []
        self._pongs: list[asyncio.Future[None]] = []
        self._is_reading = True
        self._is_read_soon = False

    @property
    def is_connected(self) -> bool:
        """Whether the connection to NATS is up."""
        return self.wire.is_up

    is_writable = is_connected

    def subscribe(self, subject: str) -> int:
        """Subscribe now and after every reconnect."""
        self._sids += 1
        self._nats.subscribe(self.wire, self._sids, subject)
        return self._sids

    def unsubscribe(self, sid: int) -> None:
        """Listen no more."""
        del self.wire.subjects[sid]

    async def barrier(self) -> None:
        """Return when NATS has read all written data."""
        if not self.is_connected:
            raise NatsUnavailableError("down")
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pongs.append(waiter)
        self._nats.pong(self.wire, lambda: self._take(b"PONG\r\n"))
        await waiter

    def write(self, parts: Sequence[bytes]) -> bool:
        """Send frames."""
        if not self.is_connected:
            return False
        for frame in parse_frames(b"".join(parts)):
            self._nats.publish(self.wire, frame.subject, frame.reply, frame.payload)
        return True

    def pause_reading(self) -> None:
        """Buffer incoming data until reading resumes."""
        self._is_reading = False

    def resume_reading(self) -> None:
        """Read again."""
        self._is_reading = True
        self._read_soon()

    def disconnect(self) -> None:
        """The connection broke."""
        self._nats.cut(self.wire)
        self._unread.clear()
        waiters, self._pongs = self._pongs, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_exception(NatsUnavailableError("down"))

    def reconnect(self) -> None:
        """Restore the connection."""
        self._nats.mend(self.wire)
        self._process.connected()

    def control(self, line: bytes) -> None:
        """Handle a control line other than a message."""
        assert line == b"PONG", line
        waiter = self._pongs.pop(0)
        if not waiter.done():
            waiter.set_result(None)

    def _arrived(self, message: Wired) -> None:
        middle = f" {message.reply}" if message.reply else ""
        if message.is_unheard:
            headers = b"NATS/1.0 503\r\n\r\n"
            head = f"HMSG {message.subject} {message.sid} {len(headers)} {len(headers)}\r\n".encode()
            self._take(head + headers + b"\r\n")
        else:
            head = f"MSG {message.subject} {message.sid}{middle} {len(message.payload)}\r\n".encode()
            self._take(head + message.payload + b"\r\n")

    def _take(self, data: bytes) -> None:
        self._unread.append(data)
        self._read_soon()

    def _read_soon(self) -> None:
        if self._is_reading and self._unread and not self._is_read_soon:
            self._is_read_soon = True
            self._process.loop.call_soon(self._read)

    def _read(self) -> None:
        self._is_read_soon = False
        if not self._is_reading:
            return
        data, self._unread = b"".join(self._unread), []
        if self._process.received(data):  # what it left goes first
            self._unread.insert(0, b"")
            self._read_soon()


class LeaderProcess:
    """One process. It may lead several times."""

    def __init__(self, time: VirtualTime, number: int, nats: Nats, name: str, server: int, random: Random) -> None:
        self.name = name
        self.loop = LeaderLoop(time, number)
        self.core = Core(admit_nothing, handle_nothing, MAX_PAYLOAD)
        self.connection = Connection(self, nats, name, server)
        self.leadership: Leadership | None = None
        self.look_s = 0.0
        """The maximum time that reading the clock takes, in seconds. If it is not zero, long tasks yield."""
        self.is_confirmed = True
        """Whether it is certain that no other node leads."""
        self._time = time
        self._nats = nats
        self._random = random

    def monotonic_ns(self) -> int:
        """Return the monotonic time. On a slow machine, each call advances it."""
        if self.look_s and self._random.random() < 0.1:
            self._time.now += self._random.random() * self.look_s
        return round(self._time.now * 1e9)

    def wall_ns(self) -> int:
        """The wall clock."""
        return round((1_700_000_000 + self._time.now) * 1e9)

    def received(self, data: bytes) -> bool:
        """Process input as `ClientRouter` does, and return whether any remains."""
        core, leadership = self.core, self.leadership
        core.feed(data, self.wall_ns())
        for line in core.take_control():
            self.connection.control(line)
        if leadership is not None:
            leadership.finish_iteration()
        return core.work_left <= 0 or (leadership is not None and leadership.is_catching_up)

    def connected(self) -> None:
        """Handle a reconnect to NATS."""
        self.core.reset_connection()
        if self.leadership is not None:
            self.loop.call_soon(self.leadership.on_connected)

    def lose_lease(self, told_s: float) -> None:
        """Lose contact with the quorum. The node reports this after `told_s`, and until then only on request."""
        self.is_confirmed = False
        self.loop.call_later(told_s, self._hold)

    def _hold(self) -> None:
        if self.leadership is not None and not self.is_confirmed:
            self.leadership.suspend()

    def regain_lease(self) -> None:
        """Regain contact with a quorum."""
        self.is_confirmed = True
        if self.leadership is not None:
            self.leadership.resume()

    def kill(self) -> None:
        """Kill the process without notifying anyone."""
        self._nats.close(self.connection.wire)
        self.loop.kill()
