"""Fsyncs the journal periodically when it is not fsynced on every write (O549)."""

import asyncio
from dataclasses import dataclass

from raft.journal.log import Log
from raft.journal.writer import JournalWriter


@dataclass(slots=True)
class AutoSync:
    """Fsyncs the journal every `interval_s` seconds, unless nothing was written since the previous fsync."""

    interval_s: float
    loop: asyncio.AbstractEventLoop
    log: Log
    writer: JournalWriter
    _synced: int = -1
    _timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self._timer = self.loop.call_later(self.interval_s, self._on_timer)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self.start()
        # Count only records that have reached the journal's file, because an fsync does not cover the others.
        written = self.log.synced
        if written != self._synced:
            self._synced = written
            self.writer.sync()
