"""A file store whose page cache is always empty, and whose loads run only when a test says so."""

from collections import deque
from collections.abc import Callable
from typing import Self

import pytest

from store.files.random_reads import RandomReads


class ColdReads:
    """Replaces the threads of the loaders that are created afterwards, and counts the bytes that stores read."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.jobs: deque[Callable[[], None]] = deque()
        self.submit = self.jobs.append
        self.read_bytes = 0
        read = RandomReads.read

        def counted(file: RandomReads, offset: int, size: int) -> bytes:
            self.read_bytes += size
            return read(file, offset, size)

        def missed(*_arguments: object) -> bytes:
            raise BlockingIOError

        monkeypatch.setattr(RandomReads, "read", counted)
        monkeypatch.setattr(RandomReads, "read_cached", missed)
        monkeypatch.setattr("store.persistence.loader.DaemonThreadPool", self)

    def __call__(self, _count: int) -> Self:
        return self

    def close(self) -> None:
        self.jobs.clear()

    def run(self) -> int:
        """Run the waiting loads, and return their number. Their results are posted to the store's owner."""
        count = len(self.jobs)
        while self.jobs:
            self.jobs.popleft()()
        return count
