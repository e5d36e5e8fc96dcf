"""Protects the process from signals until the event loop can handle them (O225, O228). See `signals`."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

EXIT_INTERRUPTED: Final = 0
"""Exit status after SIGINT and SIGQUIT. Source: O225."""

EXIT_TERMINATED: Final = 128 + signal.SIGTERM
"""Exit status after SIGTERM: 143. Source: O225."""

if sys.platform == "win32":
    # Windows can send only these two signals, and has no signal mask. It also sends SIGBREAK when a console window
    # or a container is closed.
    HELD: Final[tuple[signal.Signals, ...]] = ()
    STOPS: Final = {signal.SIGINT: EXIT_INTERRUPTED, signal.SIGBREAK: EXIT_INTERRUPTED}

    def mask(*, is_held: bool) -> None:
        """Do nothing, because Windows cannot block and unblock signals."""

else:
    HELD: Final = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
    STOPS: Final = {signal.SIGINT: EXIT_INTERRUPTED, signal.SIGQUIT: EXIT_INTERRUPTED, signal.SIGTERM: EXIT_TERMINATED}

    def mask(*, is_held: bool) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK if is_held else signal.SIG_UNBLOCK, HELD)


@contextmanager
def held() -> Iterator[None]:
    """Protect the process from signals during startup, until `signals.install` sets the real handlers.

    SIGHUP, SIGUSR1 and SIGUSR2 are blocked, because they would kill the process by default and other processes may
    already know its PID. The stop signals exit immediately. They need a handler because PID 1 of a container does not
    receive them otherwise. Enter this context before any thread starts, because a thread that does not block the
    signals would receive them.
    """
    mask(is_held=True)
    before = {number: signal.signal(number, _exit_immediately) for number in STOPS}
    try:
        yield
    finally:
        for number, handler in before.items():
            if signal.getsignal(number) is _exit_immediately:
                signal.signal(number, handler)
        mask(is_held=False)


def _exit_immediately(number: int, _frame: FrameType | None) -> None:
    """Handle a stop signal during early startup with `os._exit`, because SystemExit could be swallowed.

    This is safe: the store is not open yet, and an embedded NATS server exits with this process (O119).
    """
    os._exit(STOPS[signal.Signals(number)])
