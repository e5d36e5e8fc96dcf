"""Decides how much disk space the journal may use, based on the size of its volume (O601). Pure.

The journal holds the entries that the store has not yet written, the trailing entries for lagging members, and up to
three segments of preallocated or obsolete bytes. The limits are the same for all volumes of 8 GiB or more.
"""

from dataclasses import replace

from raft.constants import PREPARE_STEP_BYTES, SEGMENT_BYTES
from store.files.volume import Volume

from .trailing import TrailingBounds


def segment_bytes_for(volume: Volume) -> int:
    """Return the segment size for `volume`: 1/128 of its size in whole MiB, between 1 MiB and `SEGMENT_BYTES`."""
    if not volume.total_bytes:  # the file system does not report its size
        return SEGMENT_BYTES
    steps = max(volume.total_bytes // 128 // PREPARE_STEP_BYTES, 1)
    return min(steps * PREPARE_STEP_BYTES, SEGMENT_BYTES)


def trailing_bounds_for(volume: Volume, wanted: TrailingBounds) -> TrailingBounds:
    """Return the `wanted` limits on the applied entries kept for lagging members, reduced to fit the volume.

    The cap is 1/16 of the volume, or 1/8 during a snapshot transfer.
    """
    if not volume.total_bytes:
        return wanted
    return replace(
        wanted,
        bytes_max=min(wanted.bytes_max, volume.total_bytes // 16),
        hold_bytes_max=min(wanted.hold_bytes_max, volume.total_bytes // 8),
    )


def may_preallocate(volume: Volume) -> bool:
    """Return whether there is enough free disk space to preallocate the current segment and the ballast file.

    The ballast file only holds space for use on a full disk. Preallocation continues until half of the disk reserve is
    gone, because votes and deletes can still be written to preallocated space when the disk is full.
    """
    return volume.free_bytes >= volume.reserve_bytes // 2


def may_keep_spares(volume: Volume) -> bool:
    """Return whether the disk has enough free space to keep obsolete segments for reuse.

    On a fuller disk, the space that they occupy could cause publishes to be refused.
    """
    return volume.free_bytes >= 2 * volume.reserve_bytes
