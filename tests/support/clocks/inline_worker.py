"""A replacement for `server.runtime.background.Worker` in virtual time."""

from collections.abc import Callable
from typing import Any


class InlineWorker:
    """Does the work at once, without a thread."""

    is_busy = False

    def __init__(self, _loop: object, _name: str) -> None:
        pass

    def run(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        done(work())

    def stop(self) -> None:
        pass
