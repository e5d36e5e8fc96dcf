"""Sends heartbeats to clients, and reports those that have missed too many (B340 to B342, B74).

`Heartbeats` is the schedule, and is pure. `HeartbeatSender` runs it on the shell.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from server.broker.deadlines import Deadlines
from server.broker.outgoing_requests import OutgoingRequests
from server.broker.shell import Cancellable, Shell
from server.broker.unapplied import UnappliedChanges
from server.runtime.time_slices import TIME_SLICE_NS
from store.machine.state import State

EXPEDITED_DELAY_NS: Final = 1_000_000
"""Nanoseconds until the next heartbeat is sent to a client that has missed heartbeats but has just pinged (B74)."""


@dataclass(slots=True)
class ClientHeartbeats:
    """The leader's heartbeat state for one client."""

    client_id: str
    failures: int = 0
    """Number of consecutive heartbeats that the client has missed."""


@dataclass(slots=True)
class Heartbeats:
    """Tracks when each client's next heartbeat is due, and how many it has missed. Times are monotonic."""

    interval_ns: int
    fail_count: int
    sessions: dict[str, ClientHeartbeats] = field(default_factory=dict)
    deadlines: Deadlines[str] = field(default_factory=Deadlines)
    """The time of each client's next heartbeat. A client has none while its reply is awaited."""

    def start(self, client_id: str, now_ns: int) -> None:
        """Schedule a client's first heartbeat one interval from now (B47), with a failure count of zero (B344).

        This is called when the client connects, and for every client when a leadership begins.
        """
        self.sessions[client_id] = ClientHeartbeats(client_id)
        self.deadlines.schedule(client_id, now_ns + self.interval_ns)

    def stop(self, client_id: str) -> None:
        self.sessions.pop(client_id, None)
        self.deadlines.forget(client_id)

    def take_due(self, now_ns: int) -> Iterator[ClientHeartbeats]:
        """Yield the clients that are due for a heartbeat. If the caller stops iterating, the rest stay due."""
        return map(self.sessions.__getitem__, self.deadlines.take_due(now_ns))

    def answered(self, session: ClientHeartbeats, now_ns: int) -> None:
        """Record a reply: reset the failure count (B342) and schedule the next heartbeat."""
        session.failures = 0
        self.deadlines.schedule(session.client_id, now_ns + self.interval_ns)

    def failed(self, session: ClientHeartbeats, now_ns: int) -> bool:
        """Record a missed heartbeat. Return True if the client exceeds `fail_count` and must be closed (B341)."""
        session.failures += 1
        if session.failures > self.fail_count:
            return True
        self.deadlines.schedule(session.client_id, now_ns + self.interval_ns)
        return False

    def expedite(self, client_id: str, due_ns: int) -> bool:
        """Send the next heartbeat earlier, at `due_ns`, to a client that missed one but has since sent a ping (B74).

        Return whether the schedule changed.
        """
        session = self.sessions.get(client_id)
        if session is None or not session.failures or not self.deadlines.is_due_after(client_id, due_ns):
            return False
        self.deadlines.schedule(session.client_id, due_ns)
        return True

    def note_alive(self, client_id: str) -> None:
        """Reset the failure count of a client that has shown a sign of life, as a heartbeat reply would (B342)."""
        session = self.sessions.get(client_id)
        if session is not None:
            session.failures = 0

    def is_failing(self, client_id: str) -> bool:
        """Return whether the client has missed a heartbeat and has not replied since."""
        session = self.sessions.get(client_id)
        return session is not None and session.failures > 0


class HeartbeatOwner(Protocol):
    """Receives the outcomes of the clients' heartbeats. `Clients` implements it."""

    def heartbeat_ended(self, client_id: str, *, is_answered: bool) -> None: ...
    def time_out(self, client_id: str) -> None: ...


@dataclass(slots=True)
class HeartbeatSender:
    """Sends the heartbeats of all clients, using one timer that is set to the earliest due time."""

    owner: HeartbeatOwner
    state: State
    unapplied: UnappliedChanges
    shell: Shell
    heartbeats: Heartbeats
    requests: OutgoingRequests
    timeout_s: float
    _timer: Cancellable | None = None
    _timer_due_ns: int = 0
    _failed: deque[ClientHeartbeats] = field(default_factory=deque)
    """Clients that have missed too many heartbeats and are waiting to be closed."""

    def recover(self) -> Iterator[None]:
        """Start heartbeats for every registered client (B344), yielding after each client."""
        for client_id in tuple(self.state.clients):
            if self.unapplied.client(client_id) is not None:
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
        """Send the heartbeats that are due, for one time slice. If some remain, the timer fires again at once."""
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
        """Handle a client's reply to a heartbeat. `answer` is None if the client has missed it."""
        if self.heartbeats.sessions.get(session.client_id) is not session:
            return  # the client was closed or replaced in the meantime

        self.owner.heartbeat_ended(session.client_id, is_answered=answer is not None)
        if answer is not None:
            self.heartbeats.answered(session, self.shell.monotonic_ns())
        elif self.heartbeats.failed(session, self.shell.monotonic_ns()):
            self._failed.append(session)
            if len(self._failed) == 1:  # otherwise `_report_failed` is already scheduled
                self.shell.schedule_in_slices(self._report_failed())
            return
        self._arm()

    def _report_failed(self) -> Iterator[None]:
        """Report the timed-out clients, yielding after each because it may have thousands of subscriptions to close."""
        while self._failed:
            session = self._failed.popleft()
            if self.heartbeats.sessions.get(session.client_id) is session:
                self.owner.time_out(session.client_id)
            yield

    def _arm(self) -> None:
        """Set the timer to the next heartbeat, unless it will fire by then anyway."""
        due_ns = self.heartbeats.deadlines.next_due_ns
        if due_ns is None:
            return
        if self._timer is not None:
            if self._timer_due_ns <= due_ns:
                return
            self._timer.cancel()

        self._timer_due_ns = due_ns
        delay_ns = max(due_ns - self.shell.monotonic_ns(), 0)
        self._timer = self.shell.call_later(delay_ns / 1e9, self._fire)
