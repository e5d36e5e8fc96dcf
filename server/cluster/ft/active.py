"""Runs the active server of an FT group: sends heartbeats and renews the store lock (O452, O456, O457, O566).

The server exits if it loses the lock or has to yield to another active server. It also exits if it cannot renew the
lock, so that a standby can take over, unless the database's tables are locked and would block the standby too. Safety
does not depend on that exit: every database write confirms the lock, and only a renewal extends `is_certain`.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Final, Protocol

from server.clock import Clock
from server.cluster.ft.election import (
    BLOCKED_GRACE_NS,
    CERTAIN_NS,
    HEARTBEAT_NS,
    RENEWAL_FAILURES_MAX,
    SECOND_NS,
    Heartbeat,
    LogBackoff,
    is_alive,
    is_later,
    jittered,
)
from server.errors import FtGroupError
from server.runtime.background import start_in_thread
from server.storage.lock import StoreLock
from store.errors import LockLostError
from store.sql.lock_row import LOCK_POLL_INTERVAL_S, LOCK_POLLS

assert CERTAIN_NS < LOCK_POLLS * LOCK_POLL_INTERVAL_S * SECOND_NS

logger = logging.getLogger(__name__)

LOST_TEXT: Final = "lost store lock, aborting"
"""The fatal error for a lost store lock. It must match the original's message exactly (O566)."""


class FtGroupAccess(Protocol):
    """The active server's access to its FT group. `FtGroup` implements this."""

    def send(self, heartbeat: Heartbeat) -> bool:
        """Publish a heartbeat to the FT group, including this server. Return False if NATS is disconnected."""

    def abort(self, error: FtGroupError) -> None:
        """Exit the process at once. Another server may hold the store, so writes in progress must not complete."""


class Active:
    """The active server's role: it renews the store lock and sends heartbeats."""

    def __init__(
        self,
        lock: StoreLock,
        clock: Clock,
        chance: Callable[[], float],
        loop: asyncio.AbstractEventLoop,
        *,
        server_id: str,
        group: FtGroupAccess,
    ) -> None:
        self._lock = lock
        self._clock = clock
        self._chance = chance
        self._loop = loop
        self._group = group
        self._own = Heartbeat(server_id=server_id, activated_ns=clock.now_ns())
        self._failures = 0
        self._renewal: asyncio.Future[None] | None = None
        """The renewal in progress. There is at most one, so `_renewal_ns` is its start."""
        self._renewal_ns = 0
        """The system uptime at which the latest renewal of the store lock began."""
        self._certain_ns = 0
        """The system uptime until which no other server can have acquired the store lock."""
        self._blocked_ns = 0
        """The system uptime until which failed renewals are attributed to locked tables."""
        self._blocked_log = LogBackoff()
        self._unsent_log = LogBackoff()
        self._claims_log = LogBackoff()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_certain(self) -> bool:
        """Whether this server renewed the shared store's lock so recently that no other server can hold it.

        A server that stalled or lost access to the store may have been replaced, and must not respond to clients.
        """
        return self._clock.uptime_ns() < self._certain_ns

    def serve(self, store_id: str) -> None:
        """Include `store_id` in the heartbeats, so that standbys can check that they share this store."""
        self._own = replace(self._own, store_id=store_id)

    def beat(self) -> None:
        """Send a heartbeat, start a lock renewal, and schedule the next call after an interval with random jitter."""
        self._timer = self._loop.call_later(jittered(HEARTBEAT_NS, self._chance()) / 1e9, self.beat)
        if self._group.send(self._own):
            self._unsent_log.reset()
        elif self._unsent_log.admit("unsent", self._clock.monotonic_ns()):
            logger.error("Unable to send FT heartbeat: not connected to the NATS server")

        if self._renewal is None:
            self._renewal_ns = self._clock.uptime_ns()
            self._renewal = asyncio.wrap_future(start_in_thread(self._lock.renew))
            self._renewal.add_done_callback(self._renewed)
        elif self._lock.expires and not self._renewal.done():
            self._failed("no answer")

    def on_heartbeat(self, heartbeat: Heartbeat | None) -> None:
        """Handle a heartbeat. Unless it is this server's own, it means that two servers claim to be active."""
        if heartbeat is None or heartbeat.is_last or heartbeat.server_id == self._own.server_id:
            return
        if not self.is_certain:
            return  # the sender may hold the lock, and the next renewal will detect that

        if self._own.rival_id != heartbeat.server_id:
            self._own = replace(self._own, rival_id=heartbeat.server_id)
            if not self._lock.expires:
                self._group.send(self._own)  # both may be writing, so do not wait for the next heartbeat
        if not is_alive(self._own, heartbeat):
            return

        text = f'ft: serverID "{heartbeat.server_id}" claims to be active'
        # An expiring lock has exactly one owner, and the other server detects its loss at its next renewal.
        if not self._lock.expires and is_later(self._own, heartbeat):
            self._group.abort(FtGroupError(f"{text}, aborting"))
        elif self._claims_log.admit(text, self._clock.monotonic_ns()):
            logger.error("%s", text)

    def stop_heartbeats(self) -> None:
        """Stop heartbeats and lock renewals before the store is closed. Another server may then become active."""
        self._certain_ns = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def leave(self) -> None:
        """Send a final heartbeat after the lock is released, so that a standby takes over at once."""
        self._group.send(replace(self._own, is_last=True))

    def _renewed(self, renewal: asyncio.Future[None]) -> None:
        self._renewal = None
        if self._timer is None:
            return  # the lock was released in the meantime
        error = renewal.exception()
        if error is None:
            self._failures = self._blocked_ns = 0
            self._blocked_log.reset()
            # The time counts from the start of the renewal, because its result may have been delayed by any amount.
            self._certain_ns = self._renewal_ns + CERTAIN_NS
        elif isinstance(error, LockLostError):
            logger.error("%s", error)
            self._group.abort(FtGroupError(LOST_TEXT))
        else:
            self._failed(str(error))

    def _failed(self, reason: str) -> None:
        """Count a failed or overdue renewal unless the database's tables are locked, and exit after too many."""
        if self._lock.expires:
            asyncio.wrap_future(start_in_thread(self._lock.is_blocked)).add_done_callback(self._checked_blocking)
        if self._clock.uptime_ns() < self._blocked_ns:
            return
        self._failures += 1
        logger.error("Unable to update store lock (failed=%d err=%s)", self._failures, reason)
        if self._failures >= RENEWAL_FAILURES_MAX:
            self._group.abort(FtGroupError(LOST_TEXT))

    def _checked_blocking(self, check: asyncio.Future[bool]) -> None:
        if check.exception() is not None or not check.result() or self._timer is None:
            return
        self._failures = 0
        self._blocked_ns = self._clock.uptime_ns() + BLOCKED_GRACE_NS
        if self._blocked_log.admit("blocked", self._clock.monotonic_ns()):
            logger.warning(
                "ft: clients must wait until the database's tables are unlocked: run mysqldump with"
                " --single-transaction"
            )
