"""Runs an FT standby, which waits to acquire the store lock and writes nothing else to the store (O451-O453, O458).

A standby that is disconnected from NATS does not try to acquire the lock. It could not serve clients, and another
standby may be able to.
"""

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from enum import Enum, auto

from server.clock import Clock
from server.cluster.ft.election import Heartbeat, LogBackoff, Watch
from server.nats.connection import NatsConnection
from server.runtime.background import start_in_thread
from server.storage.lock import StoreLock

logger = logging.getLogger(__name__)


class _Outcome(Enum):
    """The result of one attempt to acquire the store lock."""

    WON = auto()
    TAKEN = auto()
    OTHER_STORE = auto()


class Standby:
    """A standby server: it watches the heartbeats, and tries to acquire the store lock when they stop."""

    def __init__(self, lock: StoreLock, clock: Clock, chance: Callable[[], float], connection: NatsConnection) -> None:
        self._lock = lock
        self._clock = clock
        self._chance = chance
        self._connection = connection
        self._watch = Watch(due_ns=0)
        self._log_backoff = LogBackoff()
        self._changed = asyncio.Event()
        self._is_cancelled = False
        self._is_comparing = False
        self._compared_id = ""
        """The active server's store ID when it was last verified against this standby's store, to avoid rechecking."""
        self._differing_id = ""
        """The active server's store ID if the last comparison found another store here, and otherwise ""."""

    @property
    def has_active(self) -> bool:
        return self._watch.has_active

    @property
    def has_other_store(self) -> bool:
        """Whether this standby knows that it does not see the active server's store, and so cannot take over."""
        return bool(self._differing_id) and self._differing_id == self._watch.store_id

    def on_heartbeat(self, heartbeat: Heartbeat | None) -> None:
        """Record a heartbeat. If it has a new store ID, check that this standby sees the same store."""
        self._watch.on_heartbeat(heartbeat, self._clock.monotonic_ns(), self._chance())
        self._changed.set()
        if self._watch.store_id != self._compared_id and not self._is_comparing:
            self._compare(self._watch.store_id)

    def connected(self) -> None:
        """Restart the heartbeat timeout after connecting to NATS, since earlier heartbeats could not be received."""
        self._watch.wait(self._clock.monotonic_ns(), self._chance())
        self._changed.set()

    def cancel(self) -> None:
        """Make `acquire_lock` return at once, because the process is shutting down."""
        self._is_cancelled = True
        self._changed.set()

    async def acquire_lock(self) -> bool:
        """Wait until this server holds the lock. Return False if `cancel` was called."""
        while not self._is_cancelled:
            if self._connection.is_connected and self._watch.is_due(self._clock.monotonic_ns()):
                if await self._try_lock():
                    return True
            else:
                await self._wait()
        return False

    async def _wait(self) -> None:
        self._changed.clear()
        left_s = (self._watch.due_ns - self._clock.monotonic_ns()) / 1e9
        with suppress(TimeoutError):
            async with asyncio.timeout(left_s if self._connection.is_connected else None):
                await self._changed.wait()

    async def _try_lock(self) -> bool:
        """Try once to acquire the store lock, and return whether it worked.

        The attempt runs in a thread, so that a hung file system or database does not block the event loop.
        """
        self._watch.begin_attempt()
        attempt = start_in_thread(self._attempt)
        outcome = asyncio.wrap_future(attempt)
        outcome.add_done_callback(lambda _: self._changed.set())
        while not (outcome.done() or self._is_cancelled):
            self._changed.clear()
            await self._changed.wait()
        if self._is_cancelled:
            attempt.add_done_callback(self._return_lock)
            return False
        if self._is_won(outcome):
            return True
        if not self._watch.has_active:
            self._watch.wait(self._clock.monotonic_ns(), self._chance())
        return False

    def _is_won(self, outcome: asyncio.Future[_Outcome]) -> bool:
        """Return whether an attempt acquired the lock, and log the reason if not."""
        try:
            result = outcome.result()
        except Exception as error:  # noqa: BLE001  any file system or database error may be temporary
            if self._should_log(str(error)):
                logger.error("ft: error attempting to get the store lock: %s", error)  # noqa: TRY400  not a bug
            return False
        if result is _Outcome.OTHER_STORE:
            self._report_other_store()
        # If there is an active server now, another standby was faster and has already sent a heartbeat.
        if result is _Outcome.TAKEN and not self._watch.has_active and self._should_log("taken"):
            logger.info("ft: unable to get store lock at this time, going back to standby")
        return result is _Outcome.WON

    def _attempt(self) -> _Outcome:
        """Try to acquire the lock on the shared store. Runs in a thread.

        The lock is released again if this is a different store from the one that the last active server was using.
        """
        # A new lock file in a directory that was deleted would stop the server that still has its files open (O928).
        if not self._lock.expires and self._watch.is_other_store(self._lock.store_id()):
            return _Outcome.OTHER_STORE
        if not self._lock.acquire():
            return _Outcome.TAKEN
        try:
            is_other = self._watch.is_other_store(self._lock.store_id())
        except BaseException:
            self._lock.release()
            raise
        if is_other:
            self._lock.release()
            return _Outcome.OTHER_STORE
        return _Outcome.WON

    def _return_lock(self, attempt: Future[_Outcome]) -> None:
        if attempt.exception() is None and attempt.result() is _Outcome.WON:
            self._lock.release()

    def _compare(self, active_id: str) -> None:
        """Check ahead of a failover that this standby sees the active server's store, which may not be mounted here."""
        self._is_comparing = True

        def compared(future: asyncio.Future[str | None]) -> None:
            self._is_comparing = False
            if future.cancelled() or future.exception() is not None:
                return  # the next attempt to acquire the lock reports the error
            if future.result() in (None, active_id):
                self._compared_id = active_id
                self._differing_id = ""
            elif not self._is_cancelled:
                self._report_other_store()

        asyncio.wrap_future(start_in_thread(self._lock.store_id)).add_done_callback(compared)

    def _report_other_store(self) -> None:
        self._differing_id = self._watch.store_id
        self._compared_id = ""  # so that the next heartbeat compares the stores again
        if self._should_log("other store"):
            logger.error(
                "ft: this store is not the one that server %s was using: is the shared file system mounted?",
                self._watch.server_id,
            )

    def _should_log(self, text: str) -> bool:
        return self._log_backoff.admit(text, self._clock.monotonic_ns())
