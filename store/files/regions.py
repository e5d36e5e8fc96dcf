"""Decides when a whole region of a file is read in place of one small value. Pure.

A *region* is an aligned part of the file, of REGION_BYTES. A *value* is the byte range of one stored block of messages.

Channels with little traffic have small blocks, which are interleaved in the file. A task that visits all those channels
needs most of each region, and reading it with one request costs less than a request for each block. A wrong decision
costs only time.
"""

from typing import Final

REGION_BYTES: Final = 128 * 1024

SMALL_MAX_BYTES: Final = 20 * 1024
"""The size of the largest value for which its whole region is read.

Only a few larger values fit into a region, so reading all of it would save too few requests to justify the extra bytes.
"""

REMEMBERED_MAX: Final = 4096
"""The maximum number of regions for which `SharedRegions` remembers the first channel that needed them."""


class WholePass:
    """Selects the regions for a task that reads every value, such as a compaction or a backup.

    Each region is selected at most once, so that it is not read repeatedly if the page cache cannot keep it.
    """

    def __init__(self) -> None:
        self._is_read = bytearray()

    def around(self, value: range) -> list[range]:
        """Return the byte ranges to read in addition to `value`."""
        number = value.start // REGION_BYTES
        if number >= len(self._is_read):
            self._is_read += bytes(number + 1 - len(self._is_read))
        if len(value) > SMALL_MAX_BYTES or self._is_read[number]:
            return []
        self._is_read[number] = True
        return [_region(number)]


class SharedRegions:
    """Selects a region once a second channel needs a value from it. Thread-safe.

    Reads that all concern one channel therefore select no region. All readers of a file share one instance, so the
    first channel may be that of an earlier task.
    """

    def __init__(self) -> None:
        self._readers: dict[int, bytes] = {}

    def around(self, value: range, channel: bytes) -> list[range]:
        """Return the byte ranges to read in addition to `value`, which belongs to `channel`."""
        if len(self._readers) >= REMEMBERED_MAX:
            self._readers.clear()
        number = value.start // REGION_BYTES
        if len(value) > SMALL_MAX_BYTES:
            return []

        first_channel = self._readers.setdefault(number, channel)
        if first_channel == channel:
            return []
        self._readers.pop(number, None)
        return [_region(number)]


def _region(number: int) -> range:
    return range(number * REGION_BYTES, (number + 1) * REGION_BYTES)
