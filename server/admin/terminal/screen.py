"""Shows a live full-screen view, and restores the terminal however the program exits. Not available on Windows."""

import os
import select
import signal
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Final, NoReturn

from rich.console import Console, RenderableType
from rich.live import Live
from rich.text import Text

from server.runtime.background import start_in_thread

RESIZE_S: Final = 0.25
"""Seconds between two checks of the terminal's size."""

QUIT_KEYS: Final = (b"q", b"Q", b"")
"""The input that quits the view. The empty string is end of file, which means that the terminal was closed."""


def show_live(read_view: Callable[[], RenderableType], *, interval_s: float, count: int) -> None:
    """Redraw the screen with the result of `read_view` until q or Ctrl-C, or `count` times if that is not 0."""
    readable, writable = os.pipe()
    shown = 0
    with full_screen() as screen:
        screen.draw(Text("loading …"))
        while not count or shown < count:
            reading = start_in_thread(read_view)  # in a thread, so that keys work while a node does not respond
            reading.add_done_callback(lambda _: os.write(writable, b"."))
            if screen.wait_for_quit(wakeup=readable):
                return
            os.read(readable, 1)
            screen.draw(reading.result())
            shown += 1
            if screen.wait_for_quit(timeout_s=interval_s):
                return


class Screen:
    """The terminal in full-screen mode, as yielded by `full_screen`."""

    def __init__(self, live: Live) -> None:
        self._live = live
        self._size = live.console.size

    def draw(self, view: RenderableType) -> None:
        self._live.update(view, refresh=True)

    def wait_for_quit(self, *, wakeup: int | None = None, timeout_s: float = float("inf")) -> bool:
        """Wait for a quit key, a readable `wakeup` descriptor, or the timeout. Return True for a quit key."""
        keys = sys.stdin.fileno()
        end_s = time.monotonic() + timeout_s
        while (left_s := end_s - time.monotonic()) > 0:
            descriptors = [keys] if wakeup is None else [keys, wakeup]
            readable, _, _ = select.select(descriptors, [], [], min(left_s, RESIZE_S))
            if keys in readable and os.read(keys, 1) in QUIT_KEYS:
                return True
            if wakeup in readable:
                return False
            if self._live.console.size != self._size:
                self._size = self._live.console.size
                self._live.refresh()
        return False


@contextmanager
def full_screen() -> Iterator[Screen]:
    """Switch the terminal to full-screen mode for the duration of the block. stdin and stdout must be terminals.

    Ctrl-C leaves the block normally. SIGTERM and SIGHUP restore the terminal and then exit the program.
    """
    terminal = sys.stdin.fileno()
    saved_attributes = termios.tcgetattr(terminal)
    # SIGINT may be inherited as ignored, as it is for a command that a script runs in the background.
    new_handlers = {
        signal.SIGINT: signal.default_int_handler,
        signal.SIGTERM: _exit_on_signal,
        signal.SIGHUP: _exit_on_signal,
    }
    handlers = {number: signal.signal(number, handler) for number, handler in new_handlers.items()}
    try:
        tty.setcbreak(terminal)
        attributes = termios.tcgetattr(terminal)
        attributes[6][termios.VSUSP] = b"\0"  # disable Ctrl-Z, which would leave the shell in full-screen mode
        termios.tcsetattr(terminal, termios.TCSANOW, attributes)
        with Live(console=Console(), screen=True, auto_refresh=False) as live, suppress(KeyboardInterrupt):
            yield Screen(live)
    finally:
        termios.tcsetattr(terminal, termios.TCSADRAIN, saved_attributes)
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _exit_on_signal(number: int, _frame: FrameType | None) -> NoReturn:
    sys.exit(128 + number)
