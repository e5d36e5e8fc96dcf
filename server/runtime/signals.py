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
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

logger = logging.getLogger(__name__)

EXIT_INTERRUPTED: Final = 0
"""Exit status after SIGINT and SIGQUIT. Source: O225."""

EXIT_TERMINATED: Final = 128 + signal.SIGTERM
"""Exit status after SIGTERM: 143. Source: O225."""

SIGNAL_SPREAD_S: Final = 0.2
"""The time that a process manager may take between signalling the embedded NATS server and this process (O1237).

The loss of that NATS server is logged only after this delay, because it is not an error if this process stops too.
"""

if sys.platform == "win32":
    # Windows can send only these two signals, and has no signal mask. It also sends SIGBREAK when a console window
    # or a container is closed.
    _HELD: Final[tuple[signal.Signals, ...]] = ()
    _STOPS: Final = {signal.SIGINT: EXIT_INTERRUPTED, signal.SIGBREAK: EXIT_INTERRUPTED}

    def _mask(*, is_held: bool) -> None:
        """Do nothing, because Windows cannot block and unblock signals."""

    def _install_wakeup_pipe(_loop: asyncio.AbstractEventLoop) -> None:
        """Do nothing, because the Windows event loop wakes up for signals by itself."""

else:
    _HELD: Final = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
    _STOPS: Final = {signal.SIGINT: EXIT_INTERRUPTED, signal.SIGQUIT: EXIT_INTERRUPTED, signal.SIGTERM: EXIT_TERMINATED}

    def _mask(*, is_held: bool) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK if is_held else signal.SIG_UNBLOCK, _HELD)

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


@contextmanager
def held() -> Iterator[None]:
    """Protect the process from signals during startup, until `install` sets the real handlers.

    SIGHUP, SIGUSR1 and SIGUSR2 are blocked, because they would kill the process by default and other processes may
    already know its PID. The stop signals exit immediately. They need a handler because PID 1 of a container does not
    receive them otherwise. Enter this context before any thread starts, because a thread that does not block the
    signals would receive them.
    """
    _mask(is_held=True)
    before = {number: signal.signal(number, _exit_immediately) for number in _STOPS}
    try:
        yield
    finally:
        for number, handler in before.items():
            if signal.getsignal(number) is _exit_immediately:
                signal.signal(number, handler)
        _mask(is_held=False)


def _exit_immediately(number: int, _frame: FrameType | None) -> None:
    """Handle a stop signal during early startup with `os._exit`, because SystemExit could be swallowed.

    This is safe: the store is not open yet, and an embedded NATS server exits with this process (O119).
    """
    os._exit(_STOPS[signal.Signals(number)])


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
    known = {*_STOPS, *_HELD}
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
            on_stop(_STOPS[received])

    def dispatch(number: int, _frame: FrameType | None) -> None:
        # A closed loop means that the process is about to exit, so there is nothing left to stop or reopen.
        if not loop.is_closed():
            loop.call_soon_threadsafe(handle, signal.Signals(number))

    _install_wakeup_pipe(loop)
    for number in (*_STOPS, *_HELD):
        signal.signal(number, dispatch)
    for number in ignored_signals():
        signal.signal(number, signal.SIG_IGN)
    _mask(is_held=False)
