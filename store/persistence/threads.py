"""A thread pool for background reads. Unlike an executor, it does not delay the process's exit while a read hangs."""

import threading
from collections.abc import Callable
from queue import SimpleQueue


class DaemonThreadPool:
    """Runs jobs in the order of their submission on up to `count` threads, which start with the first jobs."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._started = 0
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()

    def submit(self, job: Callable[[], None]) -> None:
        self._jobs.put(job)
        if self._started < self._count:
            self._started += 1
            threading.Thread(target=self._run, name="store-loader", daemon=True).start()

    def close(self) -> None:
        """Stop the threads after the queued jobs, without waiting for them."""
        for _ in range(self._started):
            self._jobs.put(None)

    def _run(self) -> None:
        for job in iter(self._jobs.get, None):
            job()
            del job  # an idle thread must not keep the result in memory
