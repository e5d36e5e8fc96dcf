"""Decides when to compact the store's file (O540-O543, O978), and when to punch holes at its free pages (O977).

`store.lmdb.writing.compaction` performs a compaction, and describes what a crash leaves at each step.
"""

import logging
import math
from collections.abc import Callable
from typing import Final

from server.config.models.file_store import FileOptions
from server.storage.space.disk_watch import StorageSpace
from store.constants import PENDING_MAX_BYTES
from store.lmdb.backend import DataFileSpace
from store.store import Store

logger = logging.getLogger(__name__)

LOW_DISK_INTERVAL_S: Final = 3
"""The upper limit on `--file_compact_interval` while disk space is low, in seconds."""

RETRY_S: Final = 30
"""The minimum delay before a failed compaction is retried, in seconds, unless messages were deleted in between."""

RECLAIM_RETRY_S: Final = 300
"""The seconds after which free pages that could not be returned are tried again. A backup may have been using them."""

WORKING_MAX_BYTES: Final = 4 * PENDING_MAX_BYTES
"""The amount of unused space in the LMDB file that is normal, because a freed page is reused only two commits later.

Up to this size, fragmentation alone does not trigger a compaction, since the file would grow back.
"""

COPY_BYTES_S: Final = 100 * 1024 * 1024
"""The approximate amount of data that a compaction copies in a second of CPU time."""


def is_due(
    space: DataFileSpace,
    options: FileOptions,
    *,
    since_last_s: float,
    is_disk_low: bool,
    needs_free_pages: bool,
    room_bytes: int = 0,
) -> bool:
    """Return whether to compact now, `since_last_s` seconds after the previous compaction finished. Pure.

    The fragmentation threshold is ignored if the disk needs the store's unused pages back (`needs_free_pages`):
    compaction returns them to the file system even if the compacted file does not fit. The threshold is also ignored if
    the last compaction failed and `is_disk_low`, because that attempt may not have freed any space, and once
    searching the free pages has cost as much as a copy would, if that fits into `room_bytes`.
    """
    interval_s = min(options.compact_interval_s, LOW_DISK_INTERVAL_S) if is_disk_low else options.compact_interval_s
    if since_last_s < interval_s or space.file_bytes < options.compact_min_size:
        return False

    free_bytes = space.file_bytes - space.live_bytes
    if needs_free_pages or (space.has_failed and is_disk_low and free_bytes >= options.compact_min_size):
        return True
    if space.live_bytes < min(space.search_s * COPY_BYTES_S, room_bytes):
        return True

    share = options.compact_frag / 100
    # A small store under heavy traffic is always mostly free pages, and would grow back to its size at once.
    has_shrunk = space.peak_bytes - space.live_bytes >= share * max(space.peak_bytes, options.compact_min_size)
    return free_bytes >= share * space.file_bytes and (has_shrunk or free_bytes > WORKING_MAX_BYTES)


def repeats_failure(space: DataFileSpace, attempted_bytes: int) -> bool:
    """Return whether the last compaction failed and, with under 1 % of the data deleted since, would fail again. Pure.

    `attempted_bytes` is the size of the live data when that compaction started.
    """
    return space.has_failed and space.live_bytes >= attempted_bytes * 0.99


def should_reclaim(room_bytes: int, *, reusable_bytes: int, kept_bytes: int, resume_bytes: int) -> bool:
    """Return whether to punch holes, because new blocks may not fit the store's `reusable_bytes`. Pure.

    The more there is to return, the earlier it begins. `kept_bytes` are those that the last attempt could not return.
    """
    gain = reusable_bytes - kept_bytes
    return gain >= resume_bytes // 2 and room_bytes < gain // 4


def compactor(store: Store, options: FileOptions, storage_space: StorageSpace) -> Callable[[float], None]:
    """Return a function that starts whatever is due. Call it periodically with the monotonic time."""
    last_s = -math.inf  # when a compaction was last seen running
    attempted_bytes = kept_bytes = 0
    reclaimed_s = -math.inf

    def check(now: float) -> None:
        nonlocal last_s, attempted_bytes, kept_bytes, reclaimed_s
        maintenance = store.maintenance
        if not options.compact_enabled or maintenance is None:
            return

        space = maintenance.space()
        if space.is_compacting:
            last_s = now
            return

        reusable = storage_space.reusable_bytes()
        room = storage_space.room_bytes()
        resume = storage_space.resume_bytes()

        # An attempt starts by counting all free pages as kept. Those that it returns are no longer reusable, so the
        # minimum is what it could not return.
        kept_bytes = min(kept_bytes, reusable) if now - reclaimed_s < RECLAIM_RETRY_S else 0

        may_attempt = now - last_s >= RETRY_S or not repeats_failure(space, attempted_bytes)
        if space.is_reclaiming:
            reclaimed_s = now
        elif may_attempt and is_due(
            space,
            options,
            since_last_s=now - last_s,
            is_disk_low=storage_space.is_nearly_full(),
            needs_free_pages=storage_space.needs_free_pages(),
            room_bytes=room + reusable,
        ):
            last_s = now
            attempted_bytes = space.live_bytes
            maintenance.compact(resume)
        elif should_reclaim(room, reusable_bytes=reusable, kept_bytes=kept_bytes, resume_bytes=resume):
            reclaimed_s = now
            kept_bytes = reusable
            logger.info("returning the store's free pages to the file system: bytes=%d", reusable)
            maintenance.reclaim(resume)

    return check
