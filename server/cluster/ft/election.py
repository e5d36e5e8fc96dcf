"""Decides when an FT standby tries to acquire the store lock, and which of two active servers exits. Pure.

`now_ns` is a monotonic time. `chance` is a random number in [0, 1) that adds jitter, so that servers do not act in
lockstep.
"""

from dataclasses import dataclass
from typing import Final

SECOND_NS: Final = 1_000_000_000

HEARTBEAT_NS: Final = SECOND_NS
"""Interval between the heartbeats of the active server, in nanoseconds (O452)."""

HEARTBEAT_TIMEOUT_NS: Final = 1_250_000_000
"""Time without heartbeats after which a standby tries to acquire the lock, and the retry interval (O452)."""

JITTER: Final = 0.1
"""Fraction by which the heartbeat interval and timeout vary randomly in either direction (O452)."""

RENEWAL_FAILURES_MAX: Final = 3
"""Number of consecutive failed renewals at which the store lock counts as lost (O566)."""

BLOCKED_GRACE_NS: Final = 3 * SECOND_NS
"""Time for which failed renewals are not counted after the database has reported that its tables are locked (O566)."""

CERTAIN_NS: Final = 4 * SECOND_NS
"""Nanoseconds from the start of a successful store lock renewal during which no other server can take the lock.

Taking over a database lock takes longer than this (O566), and file servers wait a minute before they release a lock.
"""

REPEAT_MIN_NS: Final = SECOND_NS
REPEAT_MAX_NS: Final = 60 * SECOND_NS
"""The longest interval between repeats of a log line. The interval starts at `REPEAT_MIN_NS` and doubles (O452)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """The message that the active server sends periodically to its FT group."""

    server_id: str
    activated_ns: int
    """The time at which the sender acquired the lock, by its wall clock."""
    store_id: str = ""
    """The ID of the sender's store. Empty if the store is not open yet or has no ID."""
    is_last: bool = False
    """Whether the sender has shut down cleanly and released the lock."""
    rival_id: str = ""
    """The ID of another server that also claims to be active, from which the sender last received a heartbeat.

    Empty if there is none. A server that finds its own ID here knows that both servers were active at the same time.
    """


def jittered(interval_ns: int, chance: float) -> int:
    """Return `interval_ns`, varied by up to `JITTER` in either direction."""
    return round(interval_ns * (1 + JITTER * (2 * chance - 1)))


def is_later(own: Heartbeat, other: Heartbeat) -> bool:
    """Return whether this server became active after the other one, and so is the one that must exit (O456)."""
    return (own.activated_ns, own.server_id) > (other.activated_ns, other.server_id)


def is_alive(own: Heartbeat, other: Heartbeat) -> bool:
    """Return whether the heartbeat `other` was sent while this server was active.

    NATS may deliver the last heartbeats of a dead predecessor late, and they must be ignored.
    """
    return other.rival_id == own.server_id or not is_later(own, other)


@dataclass(slots=True)
class Watch:
    """What a standby knows about the active server from its heartbeats, and when it next tries to acquire the lock."""

    due_ns: int
    """The monotonic time at which the standby next tries to acquire the lock."""
    store_id: str = ""
    """The store ID in the heartbeats of the current or previous active server. A standby must see the same store."""
    server_id: str = ""
    """The ID of the server that sent the most recent heartbeat."""
    has_active: bool = False
    """Whether a recent heartbeat shows that another server is active."""

    def on_heartbeat(self, heartbeat: Heartbeat | None, now_ns: int, chance: float) -> None:
        """Record a heartbeat from the active server, and reschedule this standby's next attempt to take the store lock.

        `heartbeat` is None if it could not be decoded, as from another version. It still shows that a server is active.
        """
        self.has_active = heartbeat is None or not heartbeat.is_last
        self.due_ns = now_ns + (jittered(HEARTBEAT_TIMEOUT_NS, chance) if self.has_active else 0)
        if heartbeat is not None:
            self.server_id = heartbeat.server_id
            self.store_id = heartbeat.store_id or self.store_id

    def wait(self, now_ns: int, chance: float) -> None:
        """Restart the heartbeat timeout, after a failed attempt to acquire the lock or a new connection to NATS."""
        self.due_ns = now_ns + jittered(HEARTBEAT_TIMEOUT_NS, chance)

    def is_due(self, now_ns: int) -> bool:
        return now_ns >= self.due_ns

    def begin_attempt(self) -> None:
        """Record that this standby is trying to take the lock. No server counts as active until the next heartbeat."""
        self.has_active = False

    def is_other_store(self, store_id: str | None) -> bool:
        """Return whether this standby's store differs from the active server's. Return False if an ID is unknown."""
        return store_id is not None and bool(self.store_id) and store_id != self.store_id


@dataclass(slots=True)
class LogBackoff:
    """Rate-limits a log line: a new message is logged at once, and repeats at exponentially growing intervals."""

    _text: str = ""
    _next_ns: int = 0
    _pause_ns: int = REPEAT_MIN_NS

    def admit(self, text: str, now_ns: int) -> bool:
        if text != self._text:
            self._text = text
            self._pause_ns = REPEAT_MIN_NS
        elif now_ns < self._next_ns:
            return False
        self._next_ns = now_ns + self._pause_ns
        self._pause_ns = min(2 * self._pause_ns, REPEAT_MAX_NS)
        return True

    def reset(self) -> None:
        """Forget the last message, so that the next one is logged at once."""
        self._text = ""
