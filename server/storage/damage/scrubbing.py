"""Schedules and paces the passes that verify the file store, and remembers their results across restarts (O910)."""

import asyncio
import json
import logging
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from server.clock import now_ns
from store.errors import CorruptionError, StoreError
from store.files.system import open_file, sync_data
from store.lmdb import records
from store.lmdb.reading.scrub import ACCOUNTING, Damage, ScrubPosition, ScrubStep
from store.store import Store

logger = logging.getLogger(__name__)

STATE_FILE: Final = "scrub.state"

SHARE_MIN: Final = 0.01
SHARE_MAX: Final = 0.1
"""The largest share of the time in which a pass reads and verifies. It pauses for the rest."""

READS_PER_S: Final = 40
"""The rate of reads that a pass exceeds only to end in time. It leaves room for light traffic on a volume of 100 IOPS.

The share of the time cannot ensure that, because such a volume is fast until its burst credits have run out.
"""

PLANNED_SHARE: Final = 0.5
LATEST_SHARE: Final = 0.9
"""The shares of the interval that a pass is planned to take, and that it may take to stay within READS_PER_S."""

PAUSE_MAX_S: Final = 10.0
START_DELAY_S: Final = 10.0
"""The time after startup in which no scheduled pass runs, because the node is busiest then."""

SAVE_INTERVAL_S: Final = 10.0
RETRY_S: Final = 60.0
CONFIRMATIONS: Final = 3
"""How often a step must find damage. One that reads a meta page or the file's size during a commit can be wrong."""

REPEAT_S: Final = 0.03
DAMAGES_MAX: Final = 1000


@dataclass
class ScrubHistory:
    """What a node knows about its passes and repairs. Times are in Unix nanoseconds, or 0 for never."""

    began_ns: int = 0
    finished_ns: int = 0
    found: int = 0
    """The number of damaged places that the last complete pass found."""
    found_since: int = 0
    repaired_ns: int = 0
    repair: str = ""


def encode_state(history: ScrubHistory, position: ScrubPosition | None, damages: dict[ScrubPosition, Damage]) -> bytes:
    def encode(place: ScrubPosition) -> tuple[int, str, int]:
        return place.stage, place.key.hex(), place.last_seq

    texts = [(encode(place), damage.text) for place, damage in damages.items()]
    return records.seal(b"", json.dumps([vars(history), position and encode(position), texts]).encode())


def decode_state(content: bytes) -> tuple[ScrubHistory, ScrubPosition | None, dict[ScrubPosition, Damage]]:
    """Parse the content of STATE_FILE. Raises CorruptionError, TypeError or ValueError."""

    def decode(stage: int, key: str, last_seq: int) -> ScrubPosition:
        return ScrubPosition(stage, bytes.fromhex(key), last_seq)

    history, position, texts = json.loads(records.unseal(b"", content, STATE_FILE))
    damages = {decode(*place): Damage(decode(*place), text) for place, text in texts}
    return ScrubHistory(**history), position and decode(*position), damages


def pause_after(busy_s: float, reads: int, allowed_s: float) -> float:
    """Return the pause after a step. `allowed_s` is its part of the interval, or 0 if the pass is urgent. Pure."""
    by_time_s = min(busy_s / SHARE_MIN, allowed_s * PLANNED_SHARE)
    by_reads_s = min(reads / READS_PER_S, allowed_s * LATEST_SHARE)
    return min(max(busy_s / SHARE_MAX, by_time_s, by_reads_s) - busy_s, PAUSE_MAX_S)


class Scrubber:
    """Verifies the store in `directory` on a thread, and calls `on_damage` whenever it has added to `damages`."""

    def __init__(self, store: Store, directory: Path, interval_ns: int, on_damage: Callable[[], None]) -> None:
        self.history = ScrubHistory()
        self.damages: dict[ScrubPosition, Damage] = {}
        self.position: ScrubPosition | None = None
        """The place at which the current pass continues, or None between passes."""
        self.error = ""
        """Why the last step could not verify anything, or "" if it could."""
        self._store = store
        self._path = directory / STATE_FILE
        self._interval_ns = interval_ns
        self._on_damage = on_damage
        self._is_urgent = False
        self._requested = asyncio.Event()
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="scrub")
        self._busy_s = 0.0
        self._load()

    @property
    def is_overdue(self) -> bool:
        """Whether periodic scrubs are enabled, and no pass has been completed for two intervals."""
        is_periodic = self._interval_ns > 0
        since_ns = self.history.finished_ns or self.history.began_ns  # the first pass counts from its start
        has_begun = since_ns > 0
        return is_periodic and has_begun and now_ns() - since_ns > 2 * self._interval_ns

    def request(self, *, from_start: bool = False) -> None:
        """Run a pass as fast as allowed. One that is in progress continues, unless `from_start` is set."""
        if from_start or self.position is None:
            self._begin()
        self._is_urgent = True
        self._requested.set()

    async def run(self) -> None:
        await self._wait(START_DELAY_S)
        while True:
            if self.position is not None:
                await self._finish_pass()
            elif not self._interval_ns:
                await self._wait(None)
            elif 0 <= (age_ns := now_ns() - self.history.began_ns) < self._interval_ns:
                await self._wait((self._interval_ns - age_ns) / 1e9)
            else:
                self._begin()

    async def close(self) -> None:
        """Save the progress of an unfinished pass. `run` must have been cancelled."""
        if self.position is not None:
            await self.save()
        self._thread.shutdown(wait=False)

    async def check(self, position: ScrubPosition) -> ScrubStep:
        """Verify one step from `position`, and update `damages` and `error`."""
        count = 0
        state = self._store.state
        while True:
            try:
                step = await asyncio.wrap_future(self._thread.submit(self._step, position))
            except (StoreError, OSError) as error:
                if str(error) != self.error:
                    logger.warning("cannot scrub the store, will try again: %s", error)
                self.error = str(error)
                return ScrubStep(position, self.damages.get(position))
            self.error = ""
            count += 1
            if step is None or state is not self._store.state:  # the data file was replaced
                count = 0
                state = self._store.state
            elif step.damage is None or step.damage.position in self.damages or count == CONFIRMATIONS:
                break
            await asyncio.sleep(REPEAT_S)
        await self._record(position, step.damage)
        return step

    async def _record(self, position: ScrubPosition, damage: Damage | None) -> None:
        known = set(self.damages)
        self.damages.pop(position, None)
        if damage is not None:
            if damage.position not in known:
                self.history.found_since += 1
            if len(self.damages) < DAMAGES_MAX:
                self.damages[damage.position] = damage
                if damage.position not in known:
                    logger.error("found damage in the store: %s", damage.text)
                    self._on_damage()
        if known != self.damages.keys():
            await self.save()

    async def save(self) -> None:
        content = encode_state(self.history, self.position, self.damages)
        await asyncio.wrap_future(self._thread.submit(self._write, content, is_synced=bool(self.damages)))

    def _begin(self) -> None:
        self.position = ScrubPosition()
        self.history.began_ns = now_ns()

    async def _wait(self, timeout_s: float | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._requested.wait()
        self._requested.clear()

    async def _finish_pass(self) -> None:
        history, loop = self.history, asyncio.get_running_loop()
        saved_s = loop.time()
        while (position := self.position) is not None and position.stage <= ACCOUNTING:
            step = await self.check(position)
            if self.error:
                await self._wait(RETRY_S)
                continue
            if self.position is position:  # otherwise a request has restarted the pass
                self.position = step.following
            if loop.time() >= saved_s + SAVE_INTERVAL_S:
                saved_s = loop.time()
                await self.save()
            share = 0 if self._is_urgent or self.damages else step.read_bytes / max(self._store.copy_bytes(), 1)
            await asyncio.sleep(pause_after(self._busy_s, step.reads, share * self._interval_ns / 1e9))
        level = logging.INFO if self._is_urgent else logging.DEBUG
        history.finished_ns = now_ns()
        history.found = max(history.found_since, len(self.damages))
        history.found_since = 0
        self.position = None
        self._is_urgent = False
        logger.log(level, "scrub finished: findings=%d", history.found)
        await self.save()

    def _step(self, position: ScrubPosition) -> ScrubStep | None:
        began_s = time.perf_counter()
        step = self._store.require_maintenance().scrub(position)
        self._busy_s = time.perf_counter() - began_s
        return step

    def _load(self) -> None:
        try:
            self.history, self.position, self.damages = decode_state(self._path.read_bytes())
        except FileNotFoundError:
            pass
        except CorruptionError, OSError, TypeError, ValueError:  # a power cut can leave the file incomplete
            logger.info("the results of earlier scrubs cannot be read, so the store will be checked again")

    def _write(self, content: bytes, *, is_synced: bool) -> None:
        fence = self._store.fence
        try:
            new = fence.workspace(self._path.parent) / f"{STATE_FILE}.new"
            with os.fdopen(open_file(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), "wb") as file:
                file.write(content)
                file.flush()
                if is_synced:
                    sync_data(file.fileno())
            fence.rename(new, self._path)
        except (StoreError, OSError) as error:
            logger.warning("cannot save the progress of the scrub: %s", error)
