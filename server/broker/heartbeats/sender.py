"""Sends heartbeats to clients when they are due, and reports clients that have missed too many."""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from server.broker.heartbeats.schedule import ClientHeartbeats, Heartbeats
from server.broker.outgoing_requests import OutgoingRequests
from server.broker.shell import Cancellable, Shell
from server.runtime.time_slices import TIME_SLICE_NS
from store.machine.state import Client, State

EXPEDITED_DELAY_NS: Final = 1_000_000
"""Nanoseconds until the next heartbeat is sent to a client that has missed heartbeats but has just pinged (B74)."""


@dataclass(slots=True)
class HeartbeatSender:
    """Sends the heartbeats of all clients, using one timer that is set to the earliest due time."""

    heartbeats: Heartbeats
    state: State
    requests: OutgoingRequests
    shell: Shell
    timeout_s: float
    on_timed_out: Callable[[str], None]
    on_ended: Callable[[str, bool], None]
    """Called after each heartbeat with the client ID and whether the client replied."""
    _timer: Cancellable | None = None
    _timer_due_ns: int = 0
    _failed: deque[ClientHeartbeats] = field(default_factory=deque)
    """Clients that have missed too many heartbeats and are waiting to be closed."""

    def recover(self, find: Callable[[str], Client | None]) -> Iterator[None]:
        """Start heartbeats for every stored client that `find` returns (B344), yielding after each client."""
        for client_id in tuple(self.state.clients):
            if find(client_id) is not None:
                self.start(client_id)
            yield

    def start(self, client_id: str) -> None:
        self.heartbeats.start(client_id, self.shell.monotonic_ns())
        self._arm()

    def expedite(self, client_id: str) -> None:
        """Send the next heartbeat early to a client that has just pinged but missed earlier heartbeats (B74)."""
        if self.heartbeats.expedite(client_id, self.shell.monotonic_ns() + EXPEDITED_DELAY_NS):
            self._arm()

    def _fire(self) -> None:
        self._timer = None
        now_ns = self.shell.monotonic_ns()
        pause_ns = now_ns + TIME_SLICE_NS
        for session in self.heartbeats.take_due(now_ns):
            client = self.state.clients[session.client_id]
            self.requests.send(client.heartbeat_inbox, b"", self.timeout_s, partial(self._finished, session))
            if self.shell.monotonic_ns() >= pause_ns:
                break
        self._arm()

    def _finished(self, session: ClientHeartbeats, answer: bytes | None) -> None:
        if self.heartbeats.sessions.get(session.client_id) is not session:
            return  # the client was closed or replaced in the meantime
        self.on_ended(session.client_id, answer is not None)
        if answer is not None:
            self.heartbeats.answered(session, self.shell.monotonic_ns())
        elif self.heartbeats.failed(session, self.shell.monotonic_ns()):
            self._failed.append(session)
            if len(self._failed) == 1:
                self.shell.schedule_in_slices(self._report_failed())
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
        if due_ns is None or (self._timer is not None and self._timer_due_ns <= due_ns):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due_ns = due_ns
        self._timer = self.shell.call_later(max(due_ns - self.shell.monotonic_ns(), 0) / 1e9, self._fire)
