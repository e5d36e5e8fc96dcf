"""Lets the leader send output only while its lease guarantees that no other node is the leader (B401).

The Raft node closes the gate (blocks output) when the lease lapses and opens it when the lease is renewed. After the
process was paused, a callback can run before the Raft node has noticed the lapse, so each callback that sends output
calls `confirm` first. A failed check also closes the gate, until the Raft node opens it or a later check succeeds.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

RECHECK_S: Final = 0.05
"""Interval in seconds at which the leader lease is polled after the gate itself has found it expired.

Polling is needed because Raft may not notice a brief expiry, and would then not report the renewal either.
"""


@dataclass(slots=True)
class LeaseGate:
    """Allows the leader to send output only while its lease is valid, and never after the leadership has ended."""

    is_confirmed: Callable[[], bool]
    loop: asyncio.AbstractEventLoop
    on_suspended: Callable[[], None]
    on_resumed: Callable[[], None]
    is_open: bool = True
    _is_ended: bool = False
    _recheck: asyncio.TimerHandle | None = None
    """Timer that polls for the renewal of the leader lease.

    It is set only while output is blocked because the gate itself, rather than Raft, found the lease expired.
    """

    def confirm(self) -> bool:
        """Return whether the leader may send output now. If its lease has lapsed, block output until it is renewed."""
        if not self.is_open:
            return False
        if self.is_confirmed():
            return True
        self._recheck = self.loop.call_later(RECHECK_S, self._check_again)
        self._close()
        return False

    def suspend(self) -> None:
        """Stop the leader's output to clients, because Raft reports that the leader lease has lapsed.

        No polling is started, because Raft also reports the renewal.
        """
        self._cancel()
        if self.is_open:
            self._close()

    def resume(self) -> None:
        """Let the leader send to clients again because its lease is valid, unless the leadership has ended."""
        self._cancel()
        if not (self.is_open or self._is_ended):
            self.is_open = True
            self.on_resumed()

    def end(self) -> None:
        """Block output permanently, without calling the callbacks, because the leadership has ended."""
        self._cancel()
        self.is_open = False
        self._is_ended = True

    def _close(self) -> None:
        self.is_open = False
        self.on_suspended()

    def _check_again(self) -> None:
        if self.is_confirmed():
            self.resume()
        else:
            self._recheck = self.loop.call_later(RECHECK_S, self._check_again)

    def _cancel(self) -> None:
        if self._recheck is not None:
            self._recheck.cancel()
            self._recheck = None
