"""Gives a command that reads a live store a process ID that no other reader of that store has (O1185).

LMDB identifies readers by process ID, and admits each ID once. Processes in different containers often have the same.
"""

import os
import signal
import sys
from collections.abc import Callable
from typing import Final

from store.errors import ProcessIdInUseError

KILLED_STATUS: Final = 128
"""A shell adds this to the number of the signal that has killed a process."""


def with_free_process_id[Result](read: Callable[[], Result]) -> Result:
    """Call `read`, in a child process if necessary. Only that child then returns."""
    # A server in a container is usually process 1. Even if it is down now, it must be able to start meanwhile.
    if os.getpid() == 1:
        _continue_in_child()
    try:
        return read()
    except ProcessIdInUseError:
        _continue_in_child()
    return read()


def _continue_in_child() -> None:
    """Return in a new process. This one passes signals on to it, and exits with its status."""
    if sys.platform == "win32":
        return  # only containers on Linux share process IDs
    forwarded = (signal.SIGINT, signal.SIGTERM)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, forwarded)  # until the parent has its handlers
    child = os.fork()
    if child:
        for number in forwarded:
            signal.signal(number, lambda received, _: os.kill(child, received))
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    if child:
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        os._exit(status if status >= 0 else KILLED_STATUS - status)
