"""Tracks when each client's next heartbeat is due, and how many it has missed (B340 to B342, B74). Pure."""

import heapq
from collections.abc import Iterator
from dataclasses import dataclass, field


@dataclass(slots=True)
class ClientHeartbeats:
    """The leader's heartbeat state for one client."""

    client_id: str
    due_ns: int
    failures: int = 0
    """Number of consecutive heartbeats that the client has missed."""
    is_waiting: bool = False
    """Whether a heartbeat has been sent and awaits its reply."""


@dataclass(slots=True)
class Heartbeats:
    """The heartbeat schedule of all clients. Times are monotonic nanoseconds.

    The cost of a check depends on the number of due heartbeats, not on the number of clients.

    Invariant: every client that is not awaiting a reply has a heap entry with its `due_ns`. All other entries are
    stale.
    """

    interval_ns: int
    fail_count: int
    sessions: dict[str, ClientHeartbeats] = field(default_factory=dict)
    _heap: list[tuple[int, str]] = field(default_factory=list)

    def start(self, client_id: str, now_ns: int) -> None:
        """Schedule a client's first heartbeat one interval from now (B47), with a failure count of zero (B344).

        This is called when the client connects, and for every client when a leadership begins.
        """
        self.stop(client_id)
        session = ClientHeartbeats(client_id, now_ns)
        self.sessions[client_id] = session
        self._schedule(session, now_ns + self.interval_ns)

    def stop(self, client_id: str) -> None:
        self.sessions.pop(client_id, None)

    def take_due(self, now_ns: int) -> Iterator[ClientHeartbeats]:
        """Yield the clients that are due for a heartbeat, and record that each is now expected to reply.

        If the caller stops iterating, the remaining clients stay due.
        """
        while self._heap and self._heap[0][0] <= now_ns:
            due_ns, client_id = heapq.heappop(self._heap)
            session = self.sessions.get(client_id)
            if session is not None and not session.is_waiting and session.due_ns == due_ns:
                session.is_waiting = True
                yield session

    def answered(self, session: ClientHeartbeats, now_ns: int) -> None:
        """Record a reply: reset the failure count (B342) and schedule the next heartbeat."""
        session.is_waiting = False
        session.failures = 0
        self._schedule(session, now_ns + self.interval_ns)

    def failed(self, session: ClientHeartbeats, now_ns: int) -> bool:
        """Record a missed heartbeat. Return True if the client exceeds `fail_count` and must be closed (B341)."""
        session.is_waiting = False
        session.failures += 1
        if session.failures > self.fail_count:
            return True
        self._schedule(session, now_ns + self.interval_ns)
        return False

    def expedite(self, client_id: str, due_ns: int) -> bool:
        """Send the next heartbeat earlier, at `due_ns`, to a client that missed one but has since sent a ping (B74).

        Return whether the schedule changed.
        """
        session = self.sessions.get(client_id)
        if session is None or not session.failures or session.is_waiting or session.due_ns <= due_ns:
            return False
        self._schedule(session, due_ns)
        return True

    def probe_answered(self, client_id: str) -> None:
        """Reset the failure count of a client that answered a liveness probe, as a heartbeat reply would (B342)."""
        session = self.sessions.get(client_id)
        if session is not None:
            session.failures = 0

    def is_failing(self, client_id: str) -> bool:
        """Return whether the client has missed a heartbeat and has not replied since."""
        session = self.sessions.get(client_id)
        return session is not None and session.failures > 0

    @property
    def next_due_ns(self) -> int | None:
        """The time at which the next heartbeat may be due, or None if none is scheduled.

        It can be too early, because the earliest entry in the heap may be stale.
        """
        return self._heap[0][0] if self._heap else None

    def _schedule(self, session: ClientHeartbeats, due_ns: int) -> None:
        session.due_ns = due_ns
        heapq.heappush(self._heap, (due_ns, session.client_id))
