"""The page cache and the loader's threads in virtual time, and the check that no event loop waits for a read."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partialmethod
from typing import TYPE_CHECKING, Final

from store.files.random_reads import RandomReads
from store.lmdb.backend import LmdbBackend

from .violation import ViolationError

if TYPE_CHECKING:
    from .host import Process
    from .simulation import Simulation

TINY_STEP_BLOCKS: Final = 1
TINY_KEPT_BYTES: Final = 1
"""A limit with which the loader keeps only its newest result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadSpeed:
    """How a host reads its store, in seconds and probabilities. A load has one delay before its query and one after."""

    miss: float = 0.0
    """The probability that a page is not in the page cache."""
    delay_s: float = 0.0005
    """The typical length of a delay."""
    stall: float = 0.0
    """The probability that a delay is a stall instead, which counts as a fault."""
    stall_s: float = 0.0
    """The longest stall. The shortest is half as long."""


class LoaderThreads:
    """Replaces a loader's threads. The store can change both before a query runs and before its result is posted."""

    def __init__(self, count: int) -> None:
        self._process: Process = asyncio.get_running_loop().owner
        self._idle = count
        self._jobs: deque[Callable[[], None]] = deque()

    def submit(self, job: Callable[[], None]) -> None:
        self._process.world.counts["loads"] += 1
        self._jobs.append(job)
        self._take()

    def close(self) -> None:
        """Do nothing, because the real threads also finish the queued jobs."""

    def _take(self) -> None:
        if self._idle and self._jobs:
            self._idle -= 1
            self._delay(self._run, self._jobs.popleft())

    def _run(self, job: Callable[[], None]) -> None:
        job()
        self._delay(self._post, self._process.store.unposted.pop())

    def _post(self, finish: Callable[[], None]) -> None:
        self._process.loop.call_soon(finish)
        self._idle += 1
        self._take()

    def _delay(self, step: Callable[[Callable[[], None]], None], call: Callable[[], None]) -> None:
        process, world = self._process, self._process.world
        speed, random = process.host.reads, world.read_random
        seconds = speed.delay_s * random.uniform(0.2, 2.0)
        if random.random() < speed.stall:
            seconds = speed.stall_s * random.uniform(0.5, 1.0)
            process.note(f"a load stalls for {seconds:.3f} s")
            world.counts["stalled loads"] += 1
            process.stalled_until = max(process.stalled_until, world.time.now + seconds)
        process.loop.call_later(seconds, step, call)


def _running_process() -> Process | None:
    return getattr(asyncio._get_running_loop(), "owner", None)


def _read_cached(file: RandomReads, offset: int, size: int) -> bytes:
    process = _running_process()
    if process is not None and process.world.read_random.random() < process.host.reads.miss:
        raise BlockingIOError
    return file.read(offset, size)


def _blocking_read(backend: LmdbBackend, read: Callable[..., object], channel_id: int, seq: int) -> object:
    """Fail the run if a node reads its own store without the loader."""
    process = _running_process()
    if process is not None and process.data is not None and backend is process.store._backend:
        if process.store.may_block:
            process.world.counts["blocking reads for work queues"] += 1
        else:
            where = f"message {seq} of channel {channel_id}, after entry {process.store.last_applied()[0]}"
            text = f"{process.host.node_id} calls {read.__name__} for {where}"
            process.world.time.fail(ViolationError("blocking read", text))
    return read(backend, channel_id, seq)


def replacements(world: Simulation) -> dict[str, object]:
    """Return the patches that make reads independent of the real page cache, threads and clock."""
    patches: dict[str, object] = {
        "store.files.random_reads.RandomReads.read_cached": _read_cached,
        "store.lmdb.environment.RandomReads": world.open_file,
        "store.persistence.loader.DaemonThreadPool": LoaderThreads,
        "store.persistence.loader.monotonic": lambda: world.time.now,
    }
    if world.profile.has_tiny_deletions:
        patches["store.lmdb.writing.deletion.STEP_BLOCKS"] = TINY_STEP_BLOCKS
    if world.profile.has_tiny_load_cache:
        patches["store.persistence.loader.KEPT_MAX_BYTES"] = TINY_KEPT_BYTES
    if not world.profile.rot:  # a removal reads a damaged block itself
        for read in (LmdbBackend.lengths_at, LmdbBackend.block_at):
            patches[f"store.lmdb.backend.LmdbBackend.{read.__name__}"] = partialmethod(_blocking_read, read)
    return patches
