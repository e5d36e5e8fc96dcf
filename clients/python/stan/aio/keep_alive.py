"""Extends the ack wait of the messages of a subscription with `keep_alive`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from typing import Callable

from nats.errors import Error as NatsError

from stan.aio.callbacks import logger
from stan.aio.errors import StanError
from stan.pb.protocol_pb2 import MsgProto

SEQUENCES_MAX = 256
"""The most sequences that the server accepts in one request."""


class KeepAlive:
    """Tracks the messages that are buffered or being handled, and extends them every third of the ack wait."""

    def __init__(self, extend: Callable[[list[int]], Awaitable[None]], ack_wait_s: float) -> None:
        self._extend = extend
        self._interval_s = ack_wait_s / 3
        self._held: set[int] = set()
        self._running: dict[object, int] = {}
        """The sequence of each message object that the application is handling."""
        self._has_finished = False
        """Whether the application has finished a message since the last extension."""
        self._has_warned = False
        self._requests: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    def admit(self, payloads: Sequence[bytes]) -> list[bytes]:
        """Return the deliveries of messages that are neither buffered nor being handled."""
        new, repeated = [], []
        for payload in payloads:
            sequence = MsgProto.FromString(payload).sequence
            if sequence in self._held:
                repeated.append(sequence)
            else:
                self._held.add(sequence)
                new.append(payload)
        if self._running:
            self._send(repeated)  # a new leader's next deadline may be much less than an ack wait away
        self._schedule()
        return new

    def begin(self, message: object, sequence: int) -> None:
        self._running[message] = sequence

    def finish(self, message: object) -> None:
        """Stop extending a message. A repeated call does not affect a later delivery of the same sequence."""
        if message in self._running:
            self._held.discard(self._running.pop(message))
            self._has_finished = True

    def stop(self) -> None:
        self._held.clear()
        if self._timer is not None:
            self._timer.cancel()
        for request in self._requests:
            request.cancel()

    def _schedule(self) -> None:
        if self._timer is None and self._held:
            self._timer = asyncio.get_running_loop().call_later(self._interval_s, self._tick)

    def _tick(self) -> None:
        if self._running or self._has_finished:  # a buffer that nobody reads must expire
            self._send(sorted(self._held))
        self._timer = None
        self._has_finished = False
        self._schedule()

    def _send(self, sequences: list[int]) -> None:
        for start in range(0, len(sequences), SEQUENCES_MAX):
            request = asyncio.get_running_loop().create_task(self._request(sequences[start : start + SEQUENCES_MAX]))
            self._requests.add(request)
            request.add_done_callback(self._requests.discard)

    async def _request(self, sequences: list[int]) -> None:
        sequences = [one for one in sequences if one in self._held]  # an extension would replace the delay of a NAK
        try:
            if sequences:
                await self._extend(sequences)
                self._has_warned = False
        except (StanError, NatsError, asyncio.TimeoutError) as error:
            if not self._has_warned and self._held.issuperset(sequences):  # an ack can overtake the request
                self._has_warned = True
                logger.warning("keep_alive failed, so messages may be redelivered: %s", error)
