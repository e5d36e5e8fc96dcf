"""The server's event loop, whose own thread may wait for the disk without stopping the loop.

Handing a small write to another thread and back costs more than the write. A disk can hang at any moment, however, for
example while its volume is frozen for a snapshot. Blocking work therefore runs between two loop iterations, when no
callback is in progress, and a *relief thread* runs the loop if that work does not return.

Invariant: only the thread that holds the *baton* runs the loop or changes its state.
"""

import asyncio
import selectors
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, TypeVar

RELIEF_AFTER_S: Final = 0.1
"""The interval at which the relief thread looks for blocked work. It takes over work that it finds twice."""

T = TypeVar("T")


class EventLoop(asyncio.SelectorEventLoop):
    """An event loop with `call_blocking`. Signal handlers wait while the relief thread runs it."""

    time = staticmethod(time.monotonic)  # saves about 20 Python calls per log entry

    def __init__(self, selector: selectors.BaseSelector | None = None) -> None:
        super().__init__(selector)
        self._blocking: deque[tuple[Callable[[], Any], Callable[[Any], object]]] = deque()
        self._baton = threading.Lock()
        self._baton.acquire()
        self._work_count = 0
        self._is_back = False
        """Whether the loop's own thread has finished its work, and is waiting for the baton."""
        self._relief: threading.Thread | None = None
        self._relief_error: BaseException | None = None
        self._iterate: Callable[[], None] = super()._run_once  # type: ignore[misc]

    def call_blocking(self, work: Callable[[], T], done: Callable[[T], object]) -> None:
        """Call `work` after this loop iteration, and then `done` with its result, as a callback of the loop.

        Like code in another thread, `work` may run concurrently with callbacks.
        """
        self._blocking.append((work, done))

    def _run_once(self) -> None:
        self._iterate()
        while self._blocking:
            if self._relief is None:
                self._relief = threading.Thread(target=self._relieve, name="loop relief", daemon=True)
                self._relief.start()
            work, done = self._blocking.popleft()
            self._work_count += 1
            self._baton.release()
            try:
                try:
                    result = work()
                finally:
                    if not self._baton.acquire(blocking=False):
                        self._take_back()
                done(result)
            except Exception as error:  # noqa: BLE001  as asyncio does for any callback
                self.call_exception_handler({"message": f"Exception in blocking call {work!r}", "exception": error})

    def _take_back(self) -> None:
        self._is_back = True
        self._write_to_self()  # type: ignore[attr-defined]
        self._baton.acquire()
        self._is_back, self._thread_id = False, threading.get_ident()
        error, self._relief_error = self._relief_error, None
        if error is not None:
            raise error

    def _relieve(self) -> None:
        asyncio._set_running_loop(self)  # noqa: SLF001  documented for alternative event loops
        while not self.is_closed():
            seen = self._work_count
            time.sleep(RELIEF_AFTER_S)
            if seen == self._work_count and self._baton.acquire(blocking=False):
                self._thread_id = threading.get_ident()
                try:
                    while not self._is_back:
                        self._iterate()
                except BaseException as error:  # noqa: BLE001  such as SystemExit, which the loop's own thread raises
                    self._relief_error = error
                    while not self._is_back:  # so that it takes the baton back in `_take_back`
                        time.sleep(RELIEF_AFTER_S)
                finally:
                    self._baton.release()
