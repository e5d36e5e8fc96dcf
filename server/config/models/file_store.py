"""The options of the FILE store, and their validation (O51-O67).

Options of the original that have no effect here cause a warning (O540-O555). Error messages match the original's.
"""

from collections.abc import Collection
from typing import Final

from server.config.models.channel_limits import EffectiveLimits
from server.config.models.checks import Frozen
from server.config.table.option_table import check_ranges, default
from server.config.units import SECOND_NS
from store.archive.slices import SliceBounds


class FileOptions(Frozen):
    """The options of the FILE store. Sizes are in bytes, and the suffix of a time field gives its unit.

    The values are validated by `check`, which is called only if the store type is FILE (O67).
    """

    compact_enabled: bool = default("file.compact_enabled")
    compact_frag: int = default("file.compact_frag")
    """Percentage of free pages at which the store file is compacted (O541)."""
    compact_interval_s: int = default("file.compact_interval_s")
    compact_min_size: int = default("file.compact_min_size")
    buffer_size: int = default("file.buffer_size")
    crc: bool = default("file.crc")
    crc_poly: int = default("file.crc_poly")
    sync: bool = default("file.sync")
    """Whether a message is fsynced before it is acknowledged (O548)."""
    slice_max_msgs: int = default("file.slice_max_msgs")
    slice_max_bytes: int = default("file.slice_max_bytes")
    slice_max_age_ns: int = default("file.slice_max_age_ns")
    slice_archive_script: str = default("file.slice_archive_script")
    fds_limit: int = default("file.fds_limit")
    parallel_recovery: int = default("file.parallel_recovery")
    truncate_bad_eof: bool = default("file.truncate_bad_eof")
    read_buffer_size: int = default("file.read_buffer_size")
    """Maximum number of bytes to read at once for delivery. 0 means one message at a time (O545)."""
    auto_sync_ns: int = default("file.auto_sync_ns")
    """Interval between fsyncs when `sync` is off, in nanoseconds. 0 or less means never (O549)."""
    scrub_interval_ns: int = default("file.scrub_interval_ns")
    compress: bool = default("file.compress")
    """Whether new messages are stored compressed. Compressed ones are readable either way (O1000)."""

    def check(self) -> None:
        """Raise OptionError, with the original's message, if a value is out of range (O52-O66)."""
        check_ranges(self, "file")

    def unit_bounds(self, limits: EffectiveLimits) -> SliceBounds:
        """Return the maximum count, size and age of the messages in one archive file (a slice) of a channel (O550).

        If the `--file_slice_max_*` options are all 0, a slice is a quarter of the channel's `limits`.
        """
        if self.slice_max_msgs or self.slice_max_bytes or self.slice_max_age_ns:
            return SliceBounds(self.slice_max_msgs, self.slice_max_bytes, self.slice_max_age_ns)
        return SliceBounds(
            _quarter(limits.max_msgs, 1), _quarter(limits.max_bytes, 1), _quarter(limits.max_age_ns, SECOND_NS)
        )

    def warnings(self, given: Collection[str], *, is_clustered: bool) -> tuple[str, ...]:
        """Return a warning for each option that has no effect or weakens durability.

        `given` holds the names of the fields that were set explicitly.
        """
        texts = [
            f"Option --file_{_option(name)} has no effect: {reason}"
            for name, reason in _NO_EFFECT.items()
            if name in given and not (reason == _SLICES and self.slice_archive_script)
        ]
        if self.compact_frag > 99:
            texts.append(
                f"Option --file_compact_frag={self.compact_frag} is never reached: expected a percentage from 1 to 99"
            )
        if "sync" in given and is_clustered:
            texts.append("Option --file_sync has no effect: a cluster uses --cluster_sync instead")
        elif not self.sync:
            texts.append("Option --file_sync=false: a power failure may lose acknowledged messages")
        return tuple(texts)


def _quarter(limit: int, minimum: int) -> int:
    """Return a quarter of `limit` but at least `minimum`, or 0 if `limit` is 0 (unlimited)."""
    return max(limit // 4, minimum) if limit else 0


def _option(field: str) -> str:
    """Return a field's flag name without the `file_` prefix: `auto_sync_ns` gives `auto_sync`."""
    return field.removesuffix("_ns").removesuffix("_s")


_SLICES: Final = "slices are only used with --file_slice_archive_script"
_NO_EFFECT: Final = {
    "buffer_size": "messages that arrive together are batched automatically",
    "crc": "checksums are always verified on read",
    "crc_poly": "checksums are always CRC-32C",
    "slice_max_msgs": _SLICES,
    "slice_max_bytes": _SLICES,
    "slice_max_age_ns": _SLICES,
    "fds_limit": "the store uses only a few file descriptors, regardless of the number of channels",
    "parallel_recovery": "channels are not recovered one by one",
}
