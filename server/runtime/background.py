"""Runs blocking work in daemon threads, so that a slow call, such as a request to a node, never delays the exit."""

import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from typing import TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")


def start_in_thread(work: Callable[[], Result]) -> Future[Result]:
    future: Future[Result] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:  # noqa: BLE001  `future.result()` raises it again
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def map_in_threads(work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    """Call `work` on all `items` concurrently, one thread each, and return the results in the order of the items."""
    futures = [start_in_thread(partial(work, item)) for item in items]
    return [future.result() for future in futures]
