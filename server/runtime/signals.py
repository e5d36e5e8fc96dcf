"""Turns process signals into callbacks on the event loop (O225-O228).

| signal | effect |
|---|---|
| SIGINT, SIGQUIT, SIGTERM | The first starts an orderly shutdown, and later ones are ignored. |
| SIGUSR1 | Reopens the log file. |
| SIGHUP | Reloads the configuration. During a shutdown, it is logged and ignored. |
| SIGUSR2 | Logged and ignored. The default action would kill the process. |
| other signals that would kill the process, except faults | Ignored. |

The handlers remain installed after the loop is closed. `loop.add_signal_handler` would restore the default actions at
that point, and a second SIGTERM before the process exits would then change the exit status.
"""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable
from types import FrameType
from typing import Final

from server.runtime.held_signals import HELD, STOPS, mask

logger = logging.getLogger(__name__)


SIGNAL_SPREAD_S: Final = 0.2
"""The time that a process manager may take between signalling the embedded NATS server and this process (O1237).

The loss of that NATS server is logged only after this delay, because it is not an error if this process stops too.
"""

if sys.platform == "win32":

    def _install_wakeup_pipe(_loop: asyncio.AbstractEventLoop) -> None:
        """Do nothing, because the Windows event loop wakes up for signals by itself."""

else:

    def _install_wakeup_pipe(loop: asyncio.AbstractEventLoop) -> None:
        """Make signals wake the event loop, by means of a pipe.

        Python runs signal handlers between bytecode instructions of the main thread. Without the pipe, a signal that
        arrives just before the loop waits would not be handled until the next event. Like the handlers, the pipe
        remains until the process exits.
        """
        read_fd, write_fd = os.pipe()
        os.set_blocking(read_fd, False)
        os.set_blocking(write_fd, False)
        loop.add_reader(read_fd, os.read, read_fd, 4096)
        signal.set_wakeup_fd(write_fd, warn_on_full_buffer=False)


_LEFT_ALONE: Final = frozenset(
    (
        "SIGKILL",
        "SIGSTOP",
        "SIGCHLD",
        "SIGCLD",
        "SIGCONT",
        "SIGTSTP",
        "SIGTTIN",
        "SIGTTOU",
        "SIGPIPE",
        "SIGWINCH",
        "SIGURG",
    )
)
"""Signals that keep their disposition, because they cannot be caught, serve job control or are already ignored."""

_FAULTS: Final = frozenset(
    ("SIGSEGV", "SIGBUS", "SIGFPE", "SIGILL", "SIGABRT", "SIGIOT", "SIGTRAP", "SIGSYS", "SIGEMT", "SIGXCPU", "SIGXFSZ")
)
"""Signals that report a fault in this process. They keep their disposition."""


def ignored_signals() -> list[signal.Signals]:
    """Return the signals to ignore: those that mean nothing to the server but would kill it by default (O228)."""
    known = {*STOPS, *HELD}
    return [
        number
        for number in sorted(signal.valid_signals())
        if isinstance(number, signal.Signals)
        and number not in known
        and not {number.name} & (_LEFT_ALONE | _FAULTS)
        and not number.name.startswith("SIGRT")
    ]


def install(
    loop: asyncio.AbstractEventLoop,
    on_stop: Callable[[int], None],
    on_reopen: Callable[[], None],
    on_reload: Callable[[], None],
) -> None:
    """Install the signal handlers. Call this from the main thread, with `loop` running or about to run.

    `on_stop` receives the exit status and is called at most once. `on_reopen` is called for each SIGUSR1, and
    `on_reload` for each SIGHUP before the shutdown. All three run as callbacks of `loop`, never inside a signal
    handler.
    """
    is_stopping = False

    def handle(received: signal.Signals) -> None:
        nonlocal is_stopping
        if received.name == "SIGUSR1":  # compared by name, because Windows does not define these signals
            on_reopen()
        elif received.name == "SIGUSR2":
            logger.info("%s ignored", received.name)
        elif is_stopping:
            logger.info("%s ignored: the server is already stopping", received.name)
        elif received.name == "SIGHUP":
            on_reload()
        else:
            is_stopping = True
            on_stop(STOPS[received])

    def dispatch(number: int, _frame: FrameType | None) -> None:
        # A closed loop means that the process is about to exit, so there is nothing left to stop or reopen.
        if not loop.is_closed():
            loop.call_soon_threadsafe(handle, signal.Signals(number))

    _install_wakeup_pipe(loop)
    for number in (*STOPS, *HELD):
        signal.signal(number, dispatch)
    for number in ignored_signals():
        signal.signal(number, signal.SIG_IGN)
    mask(is_held=False)
