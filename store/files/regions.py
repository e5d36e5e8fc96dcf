"""Decides when a whole region of a file is read in place of one small value. Pure.

The small blocks of slow channels are interleaved in the file. Work on all those channels needs most of each region, and
one request for it costs less than one for each block. A wrong decision costs only time.
"""

from typing import Final

REGION_BYTES: Final = 128 * 1024

SMALL_MAX_BYTES: Final = 20 * 1024
"""A region holds too few larger values to be worth its bytes."""

REMEMBERED_MAX: Final = 4096
"""The number of regions whose reader `SharedRegions` remembers."""


class WholePass:
    """The regions of one pass over all values. Each is read once at most, in case the page cache cannot keep them."""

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
    """Selects a region when a second channel needs it, so that work on one channel reads nothing more. Thread-safe."""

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
