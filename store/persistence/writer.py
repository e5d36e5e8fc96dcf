"""The background thread that commits transactions to the backend, one at a time.

The thread pauses after each transaction so that changes accumulate. The pause has three parts:

1. A fixed part, which is skipped only while the *owner* (the `Store`) waits for the result.
2. An optional *delay*, which the owner can end with `hurry`.
3. A *postponement* that the owner chooses for each transaction, and can end with `hurry` or `end_postponement`.

The thread reports to the owner's thread by queueing an event and calling `wake`; the owner then calls `take_events`.
After a failure, the thread writes nothing more.
"""

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from queue import SimpleQueue
from typing import Final

from store.constants import WRITE_PAUSE_S
from store.errors import WriteError
from store.files.directory import DataDirectory
from store.persistence.backend import Transaction

THREAD_NAME: Final = "store-writer"


class Writer:
    """Owns the writer thread. If a write fails, `take_events` stores the error in `failure`."""

    def __init__(
        self,
        place: str,
        wake: Callable[[], None],
        *,
        has_pause: bool = True,
        delay_s: float = 0.0,
        directory: DataDirectory | None = None,
    ) -> None:
        """Start the thread.

        `place` describes the backend in error messages. `delay_s` extends the pause after each transaction. Nothing is
        written once this process has lost the lock on `directory`.
        """
        self.failure: WriteError | None = None
        self.is_idle = True
        """True when a transaction can be submitted. It stays False after a failure."""
        self.postponed_s = 0.0
        """The postponement after the last submitted transaction, or 0 if it has been ended."""
        self._place = place
        self._wake = wake
        self._has_pause = has_pause
        self._delay_s = delay_s
        self._directory = directory
        self._transactions: SimpleQueue[Transaction | None] = SimpleQueue()
        self._events: deque[Transaction | WriteError | None] = deque()
        self._new_event = threading.Condition()
        self._skip_pause = threading.Event()
        self._skip_delay = threading.Event()
        self._skip_postponement = threading.Event()
        self._thread = threading.Thread(target=self._run, name=THREAD_NAME, daemon=True)
        self._thread.start()

    def submit(self, transaction: Transaction, postponed_s: float = 0.0) -> None:
        """Pass `transaction` to the idle thread. `postponed_s` is the postponement that follows its commit."""
        assert self.is_idle
        self.is_idle = False
        if self._skip_delay.is_set():
            self._skip_delay.clear()
        self.postponed_s = postponed_s
        if postponed_s:
            self._skip_postponement.clear()
        self._transactions.put(transaction)

    def hurry(self) -> None:
        """Skip the delay and the postponement before the next transaction. Does not block."""
        if not self._skip_delay.is_set():
            self._skip_delay.set()
            self.end_postponement()

    def end_postponement(self) -> None:
        if self.postponed_s:
            self.postponed_s = 0.0
            self._skip_postponement.set()

    def take_events(self) -> list[Transaction]:
        """Return the transactions committed since the last call, and update `failure` and `is_idle`."""
        committed: list[Transaction] = []
        while self._events:
            event = self._events.popleft()
            if isinstance(event, Transaction):
                committed.append(event)
            elif event is None:
                self.is_idle = True
            else:
                self.failure = event
        return committed

    def wait(self, timeout_s: float | None = None) -> bool:
        """Block until the writer thread reports a commit, an error or that it is idle. Return False on timeout.

        Meanwhile the thread skips its usual pause between transactions.
        """
        self.hurry()
        self._skip_pause.set()
        with self._new_event:
            has_event = bool(self._new_event.wait_for(lambda: self._events, timeout_s))
        self._skip_pause.clear()
        return has_event

    def stop(self) -> None:
        """Stop the thread, waiting for it to finish the current transaction."""
        self.hurry()
        self._skip_pause.set()
        self._transactions.put(None)
        self._thread.join()

    def _run(self) -> None:
        while (transaction := self._transactions.get()) is not None:
            try:
                if self._directory is not None:
                    self._directory.guard()
                transaction.commit()
            except BaseException as error:  # noqa: BLE001 - the owner stops the process on any error
                self._post_events(WriteError(self._place, error))
                return

            # `commit` refers to the blocks, whose log entries would stay in memory until the next transaction.
            transaction = replace(transaction, commit=lambda: None)
            if self._has_pause:
                # The commit is reported at once, but the thread becomes idle only after the pause.
                self._post_events(transaction)
                self._skip_pause.wait(WRITE_PAUSE_S)
                self._skip_delay.wait(self._delay_s)
                self._skip_postponement.wait(self.postponed_s)
                self._post_events(None)
            else:
                self._post_events(transaction, None)

    def _post_events(self, *events: Transaction | WriteError | None) -> None:
        """Queue events for the owner: a committed transaction, an error, or None when the thread becomes idle."""
        with self._new_event:
            self._events += events
            self._new_event.notify()
        self._wake()
