"""Runs the test clients on an event loop that has its own thread, inside the clients' network namespace."""

import asyncio
import threading
from collections.abc import Coroutine
from typing import Final

from tests.support.cluster.namespaces import enter_namespace

END_TIMEOUT_S: Final = 10.0


class ClientLoop:
    """An event loop that opens connections from the given namespace, or from the host if the name is empty."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._loop = asyncio.new_event_loop()
        self._started: threading.Event = threading.Event()
        self._failure: OSError | None = None
        self._thread = threading.Thread(target=self._run, name="clients", daemon=True)
        self._thread.start()
        self._started.wait()
        if self._failure is not None:
            raise self._failure

    def call[T](self, work: Coroutine[object, object, T], *, timeout_s: float | None) -> T:
        """Run a coroutine on the client loop and return its result. On timeout, cancel it and raise TimeoutError.

        The coroutine's own exceptions propagate.
        """

        async def bounded() -> T:
            async with asyncio.timeout(timeout_s):
                return await work

        return asyncio.run_coroutine_threadsafe(bounded(), self._loop).result()

    def close(self) -> None:
        """Cancel the remaining tasks, abort the connections that they leave open, and stop the thread."""
        asyncio.run_coroutine_threadsafe(_end_others(), self._loop).result(END_TIMEOUT_S)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(END_TIMEOUT_S)
        self._loop.close()

    def _run(self) -> None:
        try:
            if self._namespace:
                enter_namespace(self._namespace)
        except OSError as error:
            self._failure = error
            return
        finally:
            self._started.set()
        asyncio.set_event_loop(self._loop)
        self._loop.run_forever()


async def _end_others() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
    for transport in list(asyncio.get_running_loop()._transports.values()):  # asyncio has no public list
        if transport.get_extra_info("socket").fileno() >= 0:  # aborting a finished transport can raise an error
            transport.abort()
    await asyncio.sleep(0)  # a transport closes its socket in the next iteration
