"""Sets up archiving: messages that limits remove are collected in files for the operator's archive script (O551)."""

import asyncio
import logging
import os
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final, Self

from server.config.models.model import Options
from server.storage.archive.scripts import ArchiveScripts
from server.storage.space.disk_watch import StorageSpace
from store.archive.files import DIRECTORY, archived_bytes, part_bytes, unfinished_slices
from store.archive.slices import BoundsOf
from store.files.fence import NO_FENCE, Fence
from store.lmdb.writing.archiver import Archiver
from store.store import Store

logger = logging.getLogger(__name__)

CHECK_S: Final = 1.0

SPLITTING_CHECK_S: Final = 0.05
"""The polling interval while the archiver splits an archive slice into smaller files, in seconds.

It is short because the archiver can write the next file only after the script has processed an earlier one.
"""

DRAIN_INTERVAL_S: Final = 10.0
"""Minimum seconds between two attempts to free a nearly full disk by archiving slices before they are full.

Each attempt calls the operator's archive script for every channel. The minimum does not apply once publishes are
refused.
"""

BOUNDS_MAX: Final = 64 * 1024
"""The number of channels whose archive slice limits are cached. Without a bound, deleted channels would pile up."""


@dataclass(frozen=True, slots=True)
class Archiving:
    """The `archiver`, which writes the archive slices of a FILE store, and the `scripts` that process them."""

    archiver: Archiver
    scripts: ArchiveScripts
    directory: Path

    @classmethod
    def of(cls, options: Options, directory: Path, *, is_encrypted: bool, fence: Fence = NO_FENCE) -> Self | None:
        """Set up archiving (O553) for the data in `directory`. Return None if it is not configured. Raises OSError."""
        script = options.file.slice_archive_script
        if options.store != "FILE" or not script:
            return None
        scripts = ArchiveScripts(script, os.environ, unfinished_slices(directory, fence))
        payloads = options.encryption.payload_cipher() if is_encrypted else None
        return cls(Archiver(directory, _bounds_of(options), scripts.call, payloads, fence), scripts, directory)

    def adopt_limits(self, options: Options) -> None:
        self.archiver.bounds_of = _bounds_of(options)

    async def watch(self, store: Store, storage_space: StorageSpace) -> None:
        """Until cancelled, pass even incomplete slices to the script whenever the disk is nearly full (O606, O607)."""
        loop = asyncio.get_running_loop()
        drain_s, has_warned = 0.0, False
        while True:
            check_s = loop.time() + CHECK_S
            while loop.time() < check_s:
                await asyncio.sleep(SPLITTING_CHECK_S if self.archiver.is_splitting else CHECK_S / 4)
                if self.archiver.is_behind or store.state.changes.trimmed:  # any removal can complete a slice
                    store.resume_work()
            if storage_space.refusal or (loop.time() >= drain_s and storage_space.is_nearly_full()):
                drain_s = loop.time() + DRAIN_INTERVAL_S
                self.archiver.drain(store.state)
                store.resume_work()
            has_warned = bool(storage_space.refusal) and (has_warned or await asyncio.to_thread(self._warn_of_files))

    def _warn_of_files(self) -> bool:
        """Warn if archive files are accumulating because the script does not remove them. Return whether they are."""
        size = archived_bytes(self.directory)
        if size <= 2 * part_bytes(self.directory):
            return False
        logger.warning(
            "archive files take disk space until the archive script moves or removes them: directory=%s bytes=%d",
            self.directory / DIRECTORY, size,
        )  # fmt: skip
        return True


def _bounds_of(options: Options) -> BoundsOf:
    """Return a cached function that maps a channel name to the size and age limits of its archive files."""
    rules = options.limits.rules()
    return lru_cache(BOUNDS_MAX)(lambda name: options.file.unit_bounds(rules.limits_of(name)))
