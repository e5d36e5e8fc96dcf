"""Watches the free space on a node's volumes and in its store, and reports threshold crossings (O532, O600).

The *level* is OK while the disk reserve is free, LOW once part of it is used, and FULL once half of it is. A leader
refuses publishes unless its level is OK. The space below the store's own size limit is treated like another volume.

The event loop never waits for a measurement. It uses the gauge's latest reading, and subtracts all that the node has
written since, so a late reading makes it refuse publishes earlier, and never later.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from raft.space import SpaceLevel, headroom_mib
from server.protocol import responses
from server.runtime.timer import RepeatingTimer
from server.storage.space.disk_gauge import DiskGauge
from store.files.room import SERVICE_SHARE, STEP_BYTES, device_of, service_bytes
from store.files.volume import RESERVE_MAX_BYTES, SIZELESS, Volume
from store.store import Store

logger = logging.getLogger(__name__)

MEASURE_INTERVAL_S: Final = 1.0
"""The maximum interval between two measurements of free disk space, in seconds."""

WRITE_RATE_MAX_BYTES_S: Final = 1_000_000_000
"""An upper bound on the publish rate, in bytes per second.

The next measurement is scheduled before half of the available space could be used up at this rate.
"""

COPIES: Final = 2
"""Each entry is written to the journal and to the store."""

CLAIM_FACTOR: Final = COPIES + 1
"""The bytes of disk space that a follower sets aside for each byte of log entries, with a margin for overhead."""

SMALL_APPEND_BYTES: Final = 64 * 1024
"""The size in bytes up to which a follower accepts replicated log entries even when its disk is full.

Small entries, such as acks and deletions, fit in the preallocated journal and in the store's free pages.
"""


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """One measurement: the available bytes, and how many of them are the disk reserve."""

    available_bytes: int
    reserve_bytes: int
    uncounted_bytes: int = field(default=0, compare=False)
    """The size of the store's free pages that are not part of `available_bytes`."""

    @property
    def spare_bytes(self) -> int:
        """The space that maintenance may fill (O615). The uncounted pages help only while another step fits."""
        spare = self.available_bytes - int(self.reserve_bytes * SERVICE_SHARE)
        return spare + self.uncounted_bytes if spare >= COPIES * STEP_BYTES else 0

    @property
    def is_tight(self) -> bool:
        """Whether the pages that large transactions occupy for a while could take the rest of the space."""
        return self.available_bytes < self.reserve_bytes * 5 // 2

    def level(self, before: SpaceLevel) -> SpaceLevel:
        """Return the level, given the previous one. Against flapping, a better level needs 1/4 of the reserve extra."""
        quarter = self.reserve_bytes // 4
        if self.available_bytes < (3 if before is SpaceLevel.FULL else 2) * quarter:
            return SpaceLevel.FULL
        if self.available_bytes < (4 if before is SpaceLevel.OK else 5) * quarter:
            return SpaceLevel.LOW
        return SpaceLevel.OK


def space_on(volume: Volume, *, promised_bytes: int, reusable_bytes: int, message_max_bytes: int) -> DiskSpace:
    """Return the space left on `volume` after `promised_bytes` of accepted data have been written.

    `reusable_bytes` is the size of the free pages of a store on the volume. They make up at most half of the result,
    because the journal cannot use them, and neither can the store while a backup reads it or when they are too
    fragmented.
    """
    free = volume.free_bytes - promised_bytes
    # Two of the largest messages may be accepted between two measurements, and each is written twice.
    for_messages = min(4 * message_max_bytes, volume.total_bytes // 4, RESERVE_MAX_BYTES)
    counted = min(reusable_bytes, free)
    return DiskSpace(max(free + counted, 0), max(volume.reserve_bytes, for_messages), reusable_bytes - counted)


class SpaceUser(Protocol):
    """The node as the space monitor sees it: it reports its pending writes, and is notified when free space changes."""

    def waiting_bytes(self) -> int:
        """Return the size of the accepted publishes that are not yet in the journal."""

    def unjournaled_bytes(self) -> int:
        """Return the size of the entries that a follower has accepted, but not yet written to the journal."""

    def unstored_bytes(self) -> int:
        """Return the size of the log entries that are not yet written to the store's backend."""

    def message_max_bytes(self) -> int: ...

    def is_follower(self) -> bool:
        """Return whether this node is a follower, which keeps receiving entries while its level is LOW."""

    def update(self) -> None:
        """React to a change of the level or the headroom."""


@dataclass(slots=True)
class DiskWatch:
    """Periodically measures the free space on one disk volume, or the space left below the store's size limit."""

    measure: Callable[[], DiskSpace]
    loop: asyncio.AbstractEventLoop
    on_change: Callable[[SpaceLevel, DiskSpace], None]
    """Called with the previous level and the new measurement when `level`, `headroom_mib` or `is_tight` changes."""
    is_follower: Callable[[], bool]
    refresh: Callable[[], None] | None = None
    """Requests newer data for `measure`, if that uses a reading which can be out of date."""
    level: SpaceLevel = SpaceLevel.OK
    headroom_mib: int = 0
    is_tight: bool = False
    unclaimed_bytes: int = 0
    """The space that a follower may still fill with entries before the next measurement.

    Each measurement sets it to the available space minus an eighth of the reserve, and each accepted append reduces it.
    """
    spare_bytes: int = 0
    timer: RepeatingTimer = field(init=False)

    def __post_init__(self) -> None:
        self.timer = RepeatingTimer(self.loop, MEASURE_INTERVAL_S, self._tick)

    def has_room_for(self, size: int) -> bool:
        """Return whether `size` bytes of entries fit. Until the level is FULL, the leader expects no extra margin."""
        return self.unclaimed_bytes >= size * (CLAIM_FACTOR if self.level is SpaceLevel.FULL else COPIES)

    def _tick(self) -> None:
        if self.refresh is not None:
            self.refresh()
        self.check()

    def check(self) -> None:
        """Measure the free space, report any change, and schedule the next measurement sooner if little is left."""
        space, before = self.measure(), self.level
        self.unclaimed_bytes = space.available_bytes - space.reserve_bytes // 8
        self.spare_bytes = space.spare_bytes
        now = (space.level(before), headroom_mib(space.available_bytes - space.reserve_bytes), space.is_tight)
        if now != (before, self.headroom_mib, self.is_tight):
            self.level, self.headroom_mib, self.is_tight = now
            self.on_change(before, space)
        if self.level is SpaceLevel.OK or (self.level is SpaceLevel.LOW and self.is_follower()):
            self.timer.start(min(MEASURE_INTERVAL_S, space.available_bytes / 2 / WRITE_RATE_MAX_BYTES_S))


class StorageSpace:
    """Combines the measurements of the store's volume, the journal's volume and the store's own size limit."""

    def __init__(
        self,
        *,
        store_directory: Path | None,
        journal_directory: Path | None,
        store: Store,
        gauge: DiskGauge,
        user: SpaceUser,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Set up the measurements. The store's or the journal's directory is None if it keeps no local files."""
        self._store = store
        self._gauge = gauge
        self._user = user
        self._store_directory = store_directory
        reserve = RESERVE_MAX_BYTES
        if store_directory is None:  # an in-memory store is still empty here, and its capacity may be small
            reserve = min(reserve, store.free_bytes() // 4)
        limit = DiskWatch(lambda: DiskSpace(store.free_bytes(), reserve), loop, self._store_changed, user.is_follower)
        self._watches: dict[Path | None, DiskWatch] = {None: limit}
        """The space monitor for each directory. The key None stands for the store's own size limit."""
        self._devices = {path: device_of(path) for path in (store_directory, journal_directory) if path}
        if store_directory and journal_directory and self._devices[store_directory] == self._devices[journal_directory]:
            journal_directory = store_directory
        for directory in filter(None, (store_directory, journal_directory)):
            measure = partial(
                self._measure,
                directory,
                has_store=directory == store_directory,
                has_journal=directory == journal_directory,
            )
            changed = partial(self._disk_changed, directory)
            self._watches[directory] = DiskWatch(measure, loop, changed, user.is_follower, self._refresh)

    @property
    def level(self) -> SpaceLevel:
        return max(watch.level for watch in self._watches.values())

    @property
    def headroom_mib(self) -> int:
        """The smallest headroom of any volume or of the store's size limit, or 0 if all have plenty."""
        return min((watch.headroom_mib for watch in self._watches.values() if watch.headroom_mib), default=0)

    @property
    def is_tight(self) -> bool:
        return any(watch.is_tight for watch in self._watches.values())

    @property
    def refusal(self) -> str:
        """The error text returned to publishers while the disk or the store is nearly full, and "" otherwise."""
        if self._watches[None].level is not SpaceLevel.OK:
            return responses.FULL_STORE
        return "" if self.level is SpaceLevel.OK else responses.LOW_DISK_SPACE

    @property
    def shortage(self) -> str:
        """A message for operators that names the nearly full store or volumes, or "" if there is enough space."""
        return " and ".join(
            "the store is nearly full" if directory is None else f"disk space is low in {directory}"
            for directory, watch in self._watches.items()
            if watch.level is not SpaceLevel.OK
        )

    def directories(self, level_min: SpaceLevel = SpaceLevel.OK) -> list[Path]:
        """Return one directory for each monitored volume whose level is `level_min` or worse."""
        return [directory for directory, watch in self._watches.items() if directory and watch.level >= level_min]

    def spare_bytes(self, *, is_fresh: bool = False) -> int:
        """Return how much maintenance may add to the store. A separate journal needs room only for the next step."""
        spare = {key: (watch.measure() if is_fresh else watch).spare_bytes for key, watch in self._watches.items()}
        return min(spare[None], spare[self._store_directory]) if all(spare.values()) else 0

    def space_for_streams(self, directory: Path) -> DiskSpace | None:
        """Return the space on the volume of JetStream's `directory`, or None if the node does not use that volume.

        What mirrors have sent since the last measurement began is subtracted. Only the first call for a directory
        queries the file system.
        """
        if directory not in self._devices:
            self._devices[directory] = device_of(directory)
        same = (own for own in self.directories() if self._devices[own] == self._devices[directory])
        space = next((self._watches[own].measure() for own in same), None)
        if space is None:
            return None
        unmeasured = self._gauge.written_since_reading().stream_bytes
        return replace(space, available_bytes=max(space.available_bytes - unmeasured, 0))

    def claim(self, size: int) -> bool:
        """Return whether a follower has the disk space to append `size` bytes of log entries, and if so reserve it.

        This applies at every level, because a leader's whole backlog can arrive between two measurements.
        """
        watches = self._watches.values()
        if size > SMALL_APPEND_BYTES and not all(watch.has_room_for(size) for watch in watches):
            return False
        for watch in watches:
            watch.unclaimed_bytes -= CLAIM_FACTOR * size
        return True

    def is_nearly_full(self) -> bool:
        """Return whether disk space is so low that the store should return its free pages to the file system soon.

        This can be true while publishes are still accepted, because the free pages count as available space.
        """
        return bool(self.refusal) or self.room_bytes() < 0

    def room_bytes(self) -> int:
        """Return how much the files on the store's volume can grow before it is nearly full. It can be negative."""
        return self._store_volume().free_bytes - 2 * self.resume_bytes()

    def needs_free_pages(self) -> bool:
        """Return whether giving the store file's unused pages back to the file system would improve the level."""
        if self._store_directory is None:
            return False
        level, volume = self._watches[self._store_directory].level, self._store_volume()
        reusable = self.reusable_bytes()
        space = partial(space_on, promised_bytes=0, message_max_bytes=self._user.message_max_bytes())
        returned = space(replace(volume, free_bytes=volume.free_bytes + reusable), reusable_bytes=0)
        return returned.level(level) < min(level, space(volume, reusable_bytes=reusable).level(level))

    def resume_bytes(self) -> int:
        """Return the free space that the store's volume needs before publishes are accepted again, in bytes."""
        return service_bytes(self._store_volume())

    def reusable_bytes(self) -> int:
        """Return the size of the store's free pages, except those that it has returned to the file system."""
        if self._store.maintenance is None:
            return 0
        space = self._store.maintenance.space()
        allocated = self._gauge.reading.allocated_bytes
        occupied = space.file_bytes if allocated is None else min(space.file_bytes, allocated)
        return max(occupied - space.live_bytes, 0)

    def start(self) -> None:
        for watch in self._watches.values():
            watch.timer.run_now()

    def stop(self) -> None:
        for watch in self._watches.values():
            watch.timer.stop()

    def _refresh(self) -> None:
        self._gauge.refresh(self._check_volumes)

    def _check_volumes(self) -> None:
        for directory in self.directories():
            self._watches[directory].check()

    def _store_volume(self) -> Volume:
        return SIZELESS if self._store_directory is None else self._gauge.reading.volumes[self._store_directory]

    def _measure(self, directory: Path, *, has_store: bool, has_journal: bool) -> DiskSpace:
        waiting = self._user.waiting_bytes()
        written = self._gauge.written_since_reading()
        promised = 0
        if has_journal:
            promised += waiting + self._user.unjournaled_bytes() + written.journal_bytes
        if has_store:
            promised += waiting + self._user.unstored_bytes() + written.store_bytes
        return space_on(
            self._gauge.reading.volumes[directory],
            promised_bytes=promised,
            reusable_bytes=self.reusable_bytes() if has_store else 0,
            message_max_bytes=self._user.message_max_bytes(),
        )

    def _disk_changed(self, directory: Path, before: SpaceLevel, space: DiskSpace) -> None:
        free, is_ok = space.available_bytes, self._watches[directory].level is SpaceLevel.OK
        if before is SpaceLevel.OK and not is_ok:
            logger.error("disk space is low, publishes are refused: directory=%s free=%d", directory, free)
        elif before is not SpaceLevel.OK and is_ok:
            logger.info("disk space is sufficient, publishes are accepted: directory=%s free=%d", directory, free)
        self._user.update()

    def _store_changed(self, before: SpaceLevel, space: DiskSpace) -> None:
        is_ok = self._watches[None].level is SpaceLevel.OK
        if before is SpaceLevel.OK and not is_ok:
            logger.error("the store is nearly full, publishes are refused: free=%d", space.available_bytes)
        elif before is not SpaceLevel.OK and is_ok:
            logger.info("the store has free space again, publishes are accepted: free=%d", space.available_bytes)
        self._user.update()
