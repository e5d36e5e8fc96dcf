"""Tracks unacknowledged publishes, limits their number and enforces their timeouts."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Sequence
from typing import Callable, Union

from stan.aio.errors import ErrTimeoutError
from stan.pb.protocol_pb2 import PubAck

logger = logging.getLogger(__name__)

AckHandler = Callable[[PubAck], Awaitable[object]]
"""A callback for the outcome of a publish. If `error` is not empty, the message may not have been stored."""

Recipient = Union["asyncio.Future[PubAck]", AckHandler]
"""The future or callback that receives the PubAck of one publish."""

TIMED_OUT = "stan: publish ack timeout"


class Publishes:
    """The unacknowledged publishes of a client, at most `limit` at a time. Incoming PubAcks go to `settle`."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[str, Recipient] = {}
        self._deadlines: dict[float, deque[tuple[float, str]]] = {}
        """For each timeout value, a queue of (deadline, GUID) in order of deadline."""
        self._timer: asyncio.TimerHandle | None = None
        self._capacity_waiters: deque[asyncio.Future[None]] = deque()
        """One future for each caller that is waiting for the number of unacknowledged publishes to drop below the
        limit, in order of arrival."""
        self._handler_calls: deque[tuple[AckHandler, PubAck]] = deque()
        """The ack handlers that are still to be called, in order, each with its PubAck."""
        self._handler_task: asyncio.Task[None] | None = None
        self._lost: Exception | None = None

    async def wait_capacity(self) -> None:
        """Wait until the number of unacknowledged publishes is below the limit, so that another may be sent.

        If the connection is lost, raise the error that caused the loss.
        """
        while len(self._waiting) >= self._limit and self._lost is None:
            waiter = self._loop.create_future()
            self._capacity_waiters.append(waiter)
            try:
                await waiter
            except asyncio.CancelledError:
                self._wake_next()  # pass on a wakeup that this waiter may have consumed
                raise
        if self._lost is not None:
            raise self._lost

    def add(self, guid: str, waiting: Recipient, wait_s: float) -> None:
        """Register a publish. `waiting` receives its PubAck, or a timeout error after `wait_s` seconds."""
        self._waiting[guid] = waiting
        due = self._deadlines.get(wait_s)
        if due is None:
            due = self._deadlines[wait_s] = deque()
        due_s = self._loop.time() + wait_s
        due.append((due_s, guid))
        if self._timer is None or due_s < self._timer.when():
            self._set_timer(due_s)

    def discard(self, guid: str) -> None:
        """Unregister a publish that could not be sent."""
        if self._waiting.pop(guid, None) is not None:
            self._wake_next()

    def settle(self, payloads: Sequence[bytes]) -> None:
        """Complete the publishes that these serialized PubAcks acknowledge."""
        waiting = self._waiting
        for payload in payloads:
            ack = PubAck.FromString(payload)
            one = waiting.pop(ack.guid, None)
            if one is not None:  # otherwise it has already timed out
                self._notify(one, ack)
                self._wake_next()
        for due in self._deadlines.values():
            while due and due[0][1] not in waiting:
                due.popleft()

    def fail_all(self, error: Exception) -> None:
        """Fail all pending and future publishes with `error`, because the session has ended."""
        self._lost = error
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._fail(list(self._waiting), error)
        while self._capacity_waiters:
            self._wake_next()

    def _wake_next(self) -> None:
        while self._capacity_waiters:
            waiter = self._capacity_waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)
                return

    def _set_timer(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(due_s, self._time_out)

    def _time_out(self) -> None:
        """Fail the publishes whose deadline has passed, and set the timer for the next deadline."""
        self._timer = None
        now_s = self._loop.time()
        late = []
        for due in self._deadlines.values():
            while due and (due[0][0] <= now_s or due[0][1] not in self._waiting):
                late.append(due.popleft()[1])
        self._fail([guid for guid in late if guid in self._waiting], ErrTimeoutError(TIMED_OUT))
        self._deadlines = {wait_s: due for wait_s, due in self._deadlines.items() if due}
        if self._deadlines:
            self._set_timer(min(due[0][0] for due in self._deadlines.values()))

    def _fail(self, guids: list[str], error: Exception) -> None:
        for guid in guids:
            one = self._waiting.pop(guid)
            if not isinstance(one, asyncio.Future):
                self._notify(one, PubAck(guid=guid, error=str(error)))
            elif not one.done():
                one.set_exception(error)
            self._wake_next()

    def _notify(self, waiting: Recipient, ack: PubAck) -> None:
        if isinstance(waiting, asyncio.Future):
            if not waiting.done():
                waiting.set_result(ack)
            return
        self._handler_calls.append((waiting, ack))
        if self._handler_task is None:
            self._handler_task = self._loop.create_task(self._call_handlers())

    async def _call_handlers(self) -> None:
        while self._handler_calls:
            handler, ack = self._handler_calls.popleft()
            try:
                await handler(ack)
            except Exception:
                logger.exception("ack_handler raised an exception")
        self._handler_task = None
