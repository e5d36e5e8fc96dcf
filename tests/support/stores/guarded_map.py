"""A memory map that detects, on any Python, the searches that can crash Python 3.11.2."""

import mmap
import sys


class _GuardedMap(mmap.mmap):
    def find(self, wanted: bytes, start: int = 0, end: int = sys.maxsize) -> int:
        assert end < len(self), "Python 3.11.2 reads the byte at `end`, which is outside the map"
        return super().find(wanted, start, end)


def guarded_map(content: bytes) -> mmap.mmap:
    mapped = _GuardedMap(-1, len(content))
    mapped[:] = content
    return mapped
