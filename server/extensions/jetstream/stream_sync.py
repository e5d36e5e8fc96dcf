"""Tracks which of a work queue's mirrored messages are on JetStream's disk, and fsyncs them if it can (O1301).

JetStream acknowledges a message before it is on disk, so a queue that removed the job at once could lose both copies in
a power failure. A standalone embedded JetStream has written the message to a local file by then, which this server can
fsync. A clustered or `persist_mode: async` stream buffers its writes, and an external one is out of reach. Their
messages are only *recent* until JetStream's own `sync_interval` has passed.

All sequences here are channel sequences.
"""

import asyncio
import os
import sys
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from server.config.channel_limits import EffectiveLimits
from server.config.model import Options
from server.config.nats_jetstream import Identity
from server.config.nats_tree import lower_keys
from server.config.units import parse_duration
from server.extensions.jetstream.embedded import Embedded
from server.storage.streams.layout import META_FILE, SUBDIRECTORY
from stan_common.file_checks import exists, glob
from store.files.system import sync_directory, sync_file
from store.machine.state import Channel

SECOND_NS: Final = 1_000_000_000

DEFAULT_INTERVAL_NS: Final = 120 * SECOND_NS
"""JetStream's default `sync_interval`. Its API does not report the actual one."""

PAUSE_S: Final = 1.0
"""The pause between two rounds of the fsyncs that are not urgent."""

URGENT_DIVISOR: Final = 4
"""An fsync is urgent once 1/URGENT_DIVISOR of a queue's limit waits for it, so that it ends before the queue fills."""


@dataclass(frozen=True, slots=True)
class SyncPolicy:
    """How the messages that JetStream has acknowledged reach its disk."""

    directory: Path | None
    """JetStream's `store_dir`, if this server can fsync the streams in it."""
    interval_ns: int
    """JetStream's own sync interval. It is 0 if there is nothing to wait for."""

    @classmethod
    def of(cls, options: Options, embedded: Embedded | None) -> Self:
        if embedded is None:
            return cls(None, DEFAULT_INTERVAL_NS)
        directory = embedded.directory()
        if directory is None:  # temporary streams do not even survive a restart
            return cls(None, 0)

        interval_ns = _sync_interval_ns(options)
        # On Windows, an open file would prevent nats-server from renaming or deleting it.
        can_sync = interval_ns > 0 and Identity.of(options) == Identity() and sys.platform != "win32"
        return cls(directory if can_sync else None, interval_ns)

    def for_stream(self, config: dict[str, Any]) -> SyncPolicy:
        if config.get("persist_mode") == "async":  # which overrides `sync_interval: always`
            return SyncPolicy(None, self.interval_ns or DEFAULT_INTERVAL_NS)
        return SyncPolicy(None, self.interval_ns) if config.get("storage") == "memory" else self


def _sync_interval_ns(options: Options) -> int:
    section = lower_keys(lower_keys(options.nats_settings).get("jetstream"))
    value = section.get("sync_interval", section.get("sync", 0))
    if isinstance(value, int):  # nats-server reads a number as seconds, and 0 as its default
        return value * SECOND_NS or DEFAULT_INTERVAL_NS
    if str(value).lower() == "always":
        return 0
    return parse_duration(str(value)) or DEFAULT_INTERVAL_NS


def is_urgent(channel: Channel, limits: EffectiveLimits, unsynced: int) -> bool:
    """Return whether so many messages wait for an fsync that the queue could soon refuse publishes for them."""
    message_bytes = channel.total_bytes // max(channel.count, 1) + channel.limits.message_overhead
    weighted = unsynced * URGENT_DIVISOR
    is_near_limit = 0 < limits.max_msgs <= weighted or 0 < limits.max_bytes <= weighted * message_bytes
    return limits.refuse_when_full and is_near_limit


@dataclass(slots=True)
class SyncProgress:
    """How far a mirror's copies are on disk. Pure. Invariant: `first_recent` is at most `first_unsynced`."""

    first_unsynced: int
    """The first message that JetStream has not confirmed, or that awaits this server's fsync."""
    first_recent: int = 0
    """The first message that may not be on disk yet."""
    is_verified: bool = False
    """Whether `first_unsynced` was established during this leadership, and not just read from the checkpoint."""
    syncing_to: int | None = None
    """The sequence before which the running fsync covers all messages. None if no fsync is running."""
    _waiting: deque[tuple[int, int]] = field(default_factory=deque)
    """The future values of `first_recent`, each after the monotonic time from which it holds. About one a second."""

    def advance(self, seq: int, now_ns: int, delay_ns: int) -> None:
        """Record that JetStream has the messages before `seq` now, and that they are on its disk after `delay_ns`.

        Only this call ends a delay. The time that passes while JetStream is unreachable proves nothing.
        """
        self.first_unsynced = seq
        self.is_verified = True
        waiting = self._waiting
        if not delay_ns:
            waiting.clear()
            self.first_recent = seq
            return

        while waiting and waiting[0][0] <= now_ns:
            self.first_recent = waiting.popleft()[1]
        if waiting and waiting[-1][0] >= now_ns + delay_ns:
            waiting[-1] = (waiting[-1][0], seq)
        elif seq > (waiting[-1][1] if waiting else self.first_recent):
            waiting.append((now_ns + delay_ns + SECOND_NS, seq))

    def rewind(self, seq: int) -> None:
        """Record that the stream lacks the messages from `seq` on, so that earlier progress does not cover them."""
        self.first_unsynced = min(self.first_unsynced, seq)
        self.first_recent = min(self.first_recent, seq)
        if self.syncing_to is not None:
            self.syncing_to = min(self.syncing_to, seq)
        if self._waiting and self._waiting[-1][1] > seq:
            self._waiting = deque((due_ns, min(value, seq)) for due_ns, value in self._waiting)


class StreamFiles:
    """Fsyncs those files of one stream that have changed since its last call."""

    def __init__(self) -> None:
        self._synced: dict[Path, os.stat_result] = {}
        """The status of each file just before it was last fsynced."""

    def sync(self, directory: Path, stream: str) -> bool:
        """Fsync a stream in the `store_dir` `directory`, and return whether it is there. Blocks. Raises OSError."""
        # The mirror does not know the name of its account.
        candidates = (account / "streams" / stream for account in glob(directory, f"{SUBDIRECTORY}/*"))
        roots = [root for root in candidates if exists(root / META_FILE)]

        synced: dict[Path, os.stat_result] = {}
        for root in roots:
            directories: set[Path] = set()
            for file in (*glob(root, "meta.*"), *glob(root, "msgs/*.key"), *glob(root, "msgs/*.blk")):
                with suppress(FileNotFoundError):  # limits have removed its messages
                    status = file.stat()
                    before = self._synced.get(file)
                    if before is None or _version(before) != _version(status):
                        _sync(file)
                        # A stream with new metadata may be new itself, as may the directories above it.
                        if file.parent == root:
                            directories.update(one for one in file.parents if one.is_relative_to(directory))
                        elif before is None or before.st_ino != status.st_ino:
                            directories.add(file.parent)
                    synced[file] = status
            for one in directories:
                with suppress(FileNotFoundError):  # the stream was purged or deleted
                    sync_directory(one)

        if roots and not self._synced:
            with suppress(PermissionError):  # then this server has not created `directory`
                sync_directory(directory.absolute().parent)
        self._synced = synced
        return bool(roots)


def _version(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_ino, status.st_size, status.st_mtime_ns


def _sync(file: Path) -> None:
    with file.open("rb", buffering=0) as opened:
        sync_file(opened.fileno())


class SyncRounds:
    """Runs the fsyncs that are not urgent one after the other, so that many queues cannot saturate the disk."""

    def __init__(self) -> None:
        self._due: dict[Callable[[], Awaitable[None]], None] = {}
        self._wakeup = asyncio.Event()

    def add(self, sync: Callable[[], Awaitable[None]]) -> None:
        """Have `sync` called once in the next round."""
        self._due[sync] = None
        self._wakeup.set()

    async def run(self) -> None:
        while True:
            if not self._due:
                self._wakeup.clear()
                await self._wakeup.wait()
            for sync in tuple(self._due):
                del self._due[sync]
                await sync()
            await asyncio.sleep(PAUSE_S)
