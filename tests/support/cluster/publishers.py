"""Publishes unique messages at a steady rate and records the outcome of each.

A publish that times out has an unknown outcome. Its slot in the window is freed, and its content is sent again under a
new ID, as an application would do. A reply that arrives late still counts.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from server.protocol import stan_pb2 as pb
from tests.support.checkers.history import History, Outcome
from tests.support.clients.load import payload_of
from tests.support.cluster.sessions import Session

PUBLISH_TIMEOUT_S: Final = 3.0
TICK_S: Final = 0.02
"""The interval in seconds between rate checks."""

UNKNOWN_CLIENT_TEXT: Final = "invalid publish request"
"""The error for a client that the server has dropped (B47). No test client is idle long enough for that."""


@dataclass(slots=True)
class Publisher:
    """A publisher that cycles through the channels, with at most `window` publishes outstanding (1 = synchronous).

    Invariant: 0 <= outstanding <= window.
    """

    session: Session
    channels: Sequence[str]
    window: int
    rate_per_s: int
    history: History
    errors: Counter[str] = field(default_factory=Counter)
    """The error messages of refused publishes, with their counts."""
    outstanding: int = 0
    number: int = 0
    """The number of publishes so far."""
    _is_stopped: bool = False

    async def run(self) -> None:
        due = 0.0
        while not self._is_stopped:
            await self.session.wait_connected()
            due = min(due + self.rate_per_s * TICK_S, self.window + 1.0)
            while due >= 1 and self.outstanding < self.window and self.session.is_connected:
                self._publish_one()
                due -= 1
            await asyncio.sleep(TICK_S)

    def stop(self) -> None:
        """Stop `run`. Replies to outstanding publishes are still recorded."""
        self._is_stopped = True

    async def finish(self) -> None:
        """Wait until every publish has been answered or has timed out."""
        while self.outstanding:
            await asyncio.sleep(TICK_S)

    def _publish_one(self) -> None:
        session = self.session
        unique_id = f"{session.client_id}-{self.number}"
        channel = self.channels[self.number % len(self.channels)]
        self.number += 1
        self.outstanding += 1
        # Order is promised within one connection only (R5).
        worker = f"{session.client_id}@{session.connections}"
        self.history.invoke(worker, channel, unique_id, time.monotonic_ns())
        answer = session.client.publish_nowait(channel, payload_of(unique_id))
        place = _Place(self)
        asyncio.get_running_loop().call_later(PUBLISH_TIMEOUT_S, place.free)

        def done(future: asyncio.Future[pb.PubAck]) -> None:
            if future.cancelled():
                return
            error = future.result().error
            if error:
                self.errors[error] += 1
            self.history.returned(unique_id, Outcome.ERROR if error else Outcome.OK, time.monotonic_ns())
            place.free()

        answer.add_done_callback(done)


@dataclass(slots=True)
class _Place:
    """One slot in the window. It is freed exactly once, by the reply or by the timeout."""

    publisher: Publisher
    is_free: bool = False

    def free(self) -> None:
        if not self.is_free:
            self.is_free = True
            self.publisher.outstanding -= 1
