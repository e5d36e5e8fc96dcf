"""Sends heartbeats to clients when they are due, and reports clients that have missed too many."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from server.broker.heartbeats.schedule import ClientHeartbeats, Heartbeats
from server.nats.requests import Requests
from server.runtime.time_slices import TIME_SLICE_NS, schedule_in_slices
from store.machine.state import Client, State

EXPEDITED_DELAY_NS: Final = 1_000_000
"""Nanoseconds until the next heartbeat is sent to a client that has missed heartbeats but has just pinged (B74)."""


@dataclass(slots=True)
class HeartbeatSender:
    """Sends the heartbeats of all clients, using one timer that is set to the earliest due time."""

    heartbeats: Heartbeats
    state: State
    requests: Requests
    loop: asyncio.AbstractEventLoop
    monotonic_ns: Callable[[], int]
    timeout_s: float
    on_timed_out: Callable[[str], None]
    on_ended: Callable[[str, bool], None]
    """Called after each heartbeat with the client ID and whether the client replied."""
    confirm: Callable[[], bool]
    """Returns whether this node is certain to still be the Raft leader, that is, its lease is valid (B401).

    If it is not, heartbeats wait until the lease is renewed and `resume` is called.
    """
    _timer: asyncio.TimerHandle | None = None
    _timer_due_ns: int = 0
    _failed: deque[ClientHeartbeats] = field(default_factory=deque)
    """Clients that have missed too many heartbeats and are waiting to be closed."""
    _is_paused: bool = False

    def recover(self, find: Callable[[str], Client | None]) -> Iterator[None]:
        """Start heartbeats for every stored client that `find` returns (B344), yielding after each client."""
        for client_id in tuple(self.state.clients):
            if find(client_id) is not None:
                self.start(client_id)
            yield

    def start(self, client_id: str) -> None:
        """Start heartbeats for a newly registered client."""
        self.heartbeats.start(client_id, self.monotonic_ns())
        self._arm()

    def expedite(self, client_id: str) -> None:
        """Send the next heartbeat early to a client that has just pinged but missed earlier heartbeats (B74)."""
        if self.heartbeats.expedite(client_id, self.monotonic_ns() + EXPEDITED_DELAY_NS):
            self._arm()

    def pause(self) -> None:
        """Stop sending heartbeats to clients, but remember how many each client has missed.

        During a graceful shutdown, delivery still uses these counts to avoid unresponsive queue members (B305).
        """
        self._is_paused = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def resume(self) -> None:
        """Resume client heartbeats after the Raft leader's lease is renewed.

        Heartbeats that became due meanwhile are sent now, with a full timeout.
        """
        self._arm()

    def stop_all(self) -> None:
        """Stop sending heartbeats and discard all state, because the leadership has ended (B396)."""
        self.pause()
        self.heartbeats.clear()
        self._failed.clear()

    def _fire(self) -> None:
        self._timer = None
        if not self.confirm():
            return
        now_ns = self.monotonic_ns()
        pause_ns = now_ns + TIME_SLICE_NS
        for session in self.heartbeats.take_due(now_ns):
            client = self.state.clients[session.client_id]
            self.requests.send(client.heartbeat_inbox, b"", self.timeout_s, self._reply_callback(session))
            if self.monotonic_ns() >= pause_ns:
                break
        self._arm()

    def _reply_callback(self, session: ClientHeartbeats) -> Callable[[bytes | None], None]:
        return lambda answer: self._finished(session, answer)

    def _finished(self, session: ClientHeartbeats, answer: bytes | None) -> None:
        if self.heartbeats.sessions.get(session.client_id) is not session:
            return  # the client was closed or replaced in the meantime
        self.on_ended(session.client_id, answer is not None)
        if answer is not None:
            self.heartbeats.answered(session, self.monotonic_ns())
        elif self.heartbeats.failed(session, self.monotonic_ns()):
            self._failed.append(session)
            if len(self._failed) == 1:
                schedule_in_slices(self._report_failed(), self.loop, self.monotonic_ns)
            return
        self._arm()

    def _report_failed(self) -> Iterator[None]:
        """Report the timed-out clients, yielding after each because it may have thousands of subscriptions to close."""
        while self._failed:
            session = self._failed.popleft()
            if self.heartbeats.sessions.get(session.client_id) is session:
                self.on_timed_out(session.client_id)
            yield

    def _arm(self) -> None:
        due_ns = self.heartbeats.next_due_ns
        if self._is_paused or due_ns is None or (self._timer is not None and self._timer_due_ns <= due_ns):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due_ns = due_ns
        self._timer = self.loop.call_later(max(due_ns - self.monotonic_ns(), 0) / 1e9, self._fire)
