"""Measures a serving node's volumes and files in a thread, and keeps the latest results for the event loop.

Even `statfs` and `stat` block for as long as a file server is unreachable, and the event loop must continue to answer
pings and monitoring requests (B75).
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from raft.journal.writer import JournalWriter
from raft.snapshot.files import bytes_in_transit
from server.runtime.background import Worker
from store.files.system import allocated_bytes
from store.files.volume import SIZELESS, Volume, read_volume

USAGE_INTERVAL_S: Final = 0.9
"""The minimum interval between two scans of the directories. Free space is measured at least once a second."""


class Written(NamedTuple):
    """Counters of the bytes that a node has written. Only the difference between two values has a meaning."""

    journal_bytes: int
    store_bytes: int
    stream_bytes: int = 0
    """The bytes of backlog that mirrors have sent to JetStream."""


@dataclass(frozen=True, slots=True)
class DiskUsage:
    """What monitoring reports about the data directory."""

    volume: Volume = SIZELESS
    journal_bytes: int = 0
    transit_bytes: int = 0
    """The size of the snapshots that the node is sending or receiving."""


@dataclass(frozen=True, slots=True)
class Reading:
    """The result of one measurement."""

    written: Written
    """The counters from before the measurement. Later writes may be missing from `volumes`."""
    volumes: dict[Path, Volume]
    allocated_bytes: int | None
    """The disk space that the store's data file occupies, or None if there is no such file."""
    usage: DiskUsage


class DiskGauge:
    """Holds the latest `reading`. Only the constructor, which takes the first one, waits for the file system."""

    def __init__(
        self,
        *,
        data_directory: Path | None,
        journal_directory: Path | None,
        data_file: Path | None,
        journal: JournalWriter,
        written: Callable[[], Written],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._data_directory = data_directory
        self._directories = [directory for directory in (data_directory, journal_directory) if directory]
        self._data_file = data_file
        self._journal = journal
        self._written = written
        self._loop = loop
        self._worker = Worker(loop, "disk-gauge")
        self._scanned_s = loop.time()
        self.reading = self._read(written(), None)

    def refresh(self, done: Callable[[], None]) -> None:
        """Start a measurement and call `done` when it has succeeded. Do nothing if one is still under way."""
        if self._worker.is_busy:
            return

        usage: DiskUsage | None = self.reading.usage
        if self._loop.time() >= self._scanned_s + USAGE_INTERVAL_S:
            self._scanned_s = self._loop.time()
            usage = None

        def adopt(reading: Reading) -> None:
            self.reading = reading
            done()

        self._worker.run(partial(self._read, self._written(), usage), adopt)

    def written_since_reading(self) -> Written:
        now, before = self._written(), self.reading.written
        return Written(
            journal_bytes=now.journal_bytes - before.journal_bytes,
            store_bytes=max(now.store_bytes - before.store_bytes, 0),
            stream_bytes=now.stream_bytes - before.stream_bytes,
        )

    def stop(self) -> None:
        self._worker.stop()

    def _read(self, written: Written, usage: DiskUsage | None) -> Reading:
        """Measure the volumes, and scan the directories unless a recent `usage` is given. Blocks."""
        volumes = {directory: read_volume(directory) for directory in self._directories}

        allocated = None
        if self._data_file is not None:
            with suppress(FileNotFoundError):  # the file may have been unlinked while it is open
                allocated = allocated_bytes(self._data_file)

        if usage is None and (directory := self._data_directory) is not None:
            with suppress(OSError):  # the protection from a full disk does not depend on these statistics
                usage = DiskUsage(volumes[directory], self._journal.disk_bytes(), bytes_in_transit(directory))
        return Reading(written, volumes, allocated, usage or DiskUsage())
