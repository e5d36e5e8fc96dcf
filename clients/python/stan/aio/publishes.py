"""Tracks unacknowledged publishes, limits their number and enforces their timeouts."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Sequence
from typing import Callable, Union

from stan.aio.callbacks import caller, is_cancelled, logger
from stan.aio.errors import ErrTimeoutError
from stan.pb.protocol_pb2 import PubAck

AckHandler = Callable[[PubAck], Awaitable[object]]
"""A callback for the outcome of a publish. If `error` is not empty, the message may not have been stored."""

Recipient = Union["asyncio.Future[PubAck]", AckHandler]
"""The future or callback that receives the PubAck of one publish."""

TIMED_OUT = "stan: publish ack timeout"


class Publishes:
    """The unacknowledged publishes of a client. Incoming PubAcks go to `settle`.

    A positive `limit` bounds both the unacknowledged publishes and those whose ack handler has not been called yet.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit if limit > 0 else math.inf
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[str, Recipient] = {}
        self._deadlines: dict[float, deque[tuple[float, str]]] = {}
        """For each timeout value, a queue of (deadline, GUID) in order of deadline."""
        self._timer: asyncio.TimerHandle | None = None
        self._capacity_waiters: deque[asyncio.Future[None]] = deque()
        """One future for each caller that waits for fewer unacknowledged publishes, in order of arrival."""
        self._handler_calls: deque[tuple[AckHandler, PubAck]] = deque()
        """The ack handlers that are still to be called, in order, each with its PubAck."""
        self._handler_task: asyncio.Task[None] | None = None
        self._unhandled = 0
        """Number of publishes with an ack handler that has not been called yet."""
        self._handler_waiters: deque[asyncio.Future[None]] = deque()
        """One future for each caller that waits for fewer outstanding calls of ack handlers."""
        self._all_settled: asyncio.Future[None] | None = None
        self._lost: Exception | None = None

    async def add(self, guid: str, waiting: Recipient, wait_s: float | None, *, has_handler: bool) -> None:
        """Wait until the limit allows another publish, and register it.

        `waiting` receives its PubAck, or a timeout error after `wait_s` seconds. If the session has ended, raise the
        error that ended it.
        """
        if has_handler:
            # A handler that publishes must not wait for the handlers that are queued after it.
            while self._unhandled >= self._limit and self._lost is None and caller.get() is not self:
                await self._wait(self._handler_waiters)
            self._unhandled += 1
        try:
            while len(self._waiting) >= self._limit and self._lost is None:
                await self._wait(self._capacity_waiters)
        except asyncio.CancelledError:
            if has_handler:
                self._handled()
            raise
        if self._lost is not None:
            raise self._lost
        self._waiting[guid] = waiting
        if wait_s is None:
            return
        due = self._deadlines.get(wait_s)
        if due is None:
            due = self._deadlines[wait_s] = deque()
        due_s = self._loop.time() + wait_s
        due.append((due_s, guid))
        if self._timer is None or due_s < self._timer.when():
            self._set_timer(due_s)

    def discard(self, guid: str) -> None:
        """Unregister a publish that could not be sent."""
        recipient = self._waiting.pop(guid, None)
        if recipient is not None:
            self._freed()
            if not isinstance(recipient, asyncio.Future):
                self._handled()

    def settle(self, payloads: Sequence[bytes]) -> None:
        """Complete the publishes that these serialized PubAcks acknowledge."""
        waiting = self._waiting
        for payload in payloads:
            ack = PubAck.FromString(payload)
            recipient = waiting.pop(ack.guid, None)
            if recipient is not None:  # otherwise it has already timed out
                self._notify(recipient, ack)
                self._freed()
        for due in self._deadlines.values():
            while due and due[0][1] not in waiting:
                due.popleft()

    def refuse(self, error: Exception) -> None:
        """Fail all publishes that have not been sent yet with `error`, because the session is ending."""
        self._lost = error
        for waiters in (self._capacity_waiters, self._handler_waiters):
            while waiters:
                _wake_next(waiters)

    async def wait_settled(self, timeout_s: float) -> None:
        """Wait until every publish has been acknowledged or has timed out, but at most for `timeout_s`."""
        if self._waiting:
            self._all_settled = self._loop.create_future()
            await asyncio.wait([self._all_settled], timeout=timeout_s)

    def fail_all(self, error: Exception) -> None:
        """Fail all unacknowledged publishes with `error`, because the session has ended."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._fail(list(self._waiting), error)

    async def wait_handled(self, timeout_s: float) -> None:
        """Wait until the queued ack handlers have returned, but at most for `timeout_s`."""
        if self._handler_task is not None and caller.get() is not self:
            await asyncio.wait([self._handler_task], timeout=timeout_s)

    async def _wait(self, waiters: deque[asyncio.Future[None]]) -> None:
        waiter = self._loop.create_future()
        waiters.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            _wake_next(waiters)  # pass on a wakeup that this waiter may have consumed
            raise

    def _freed(self) -> None:
        if self._capacity_waiters:
            _wake_next(self._capacity_waiters)
        if self._all_settled is not None and not self._waiting:
            self._all_settled.set_result(None)
            self._all_settled = None

    def _handled(self) -> None:
        self._unhandled -= 1
        if self._handler_waiters:
            _wake_next(self._handler_waiters)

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
            recipient = self._waiting.pop(guid)
            if not isinstance(recipient, asyncio.Future):
                self._notify(recipient, PubAck(guid=guid, error=str(error)))
            elif not recipient.done():
                recipient.set_exception(error)
            self._freed()

    def _notify(self, waiting: Recipient, ack: PubAck) -> None:
        if isinstance(waiting, asyncio.Future):
            if not waiting.done():
                waiting.set_result(ack)
            return
        self._handler_calls.append((waiting, ack))
        if self._handler_task is None:
            self._handler_task = self._loop.create_task(self._call_handlers())

    async def _call_handlers(self) -> None:
        caller.set(self)
        while self._handler_calls:
            handler, ack = self._handler_calls.popleft()
            self._handled()
            try:
                await handler(ack)
            except asyncio.CancelledError:
                # Publishers wait for this task, so it must survive the cancellation of something that a handler awaits.
                if is_cancelled(if_unknown=self._lost is not None):
                    raise
                logger.exception("an operation that ack_handler awaited was cancelled")
            except Exception:  # noqa: BLE001  the handler may raise anything
                logger.exception("ack_handler raised an exception")
        self._handler_task = None


def _wake_next(waiters: deque[asyncio.Future[None]]) -> None:
    while waiters:
        waiter = waiters.popleft()
        if not waiter.done():
            waiter.set_result(None)
            return
