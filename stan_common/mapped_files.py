"""Searches the content of a file that may be mapped into memory. Pure."""

from mmap import mmap


def find(data: bytes | mmap, wanted: bytes, start: int) -> int:
    """Return the first offset of `wanted` from `start` on, or -1. Use this instead of `mmap.find`.

    In Debian 12's Python 3.11.2, `mmap.find` reads one byte past the range that it searches (CPython gh-105235). That
    crashes the process if the file ends at a page boundary, so the last position is compared separately.
    """
    found = data.find(wanted, start, len(data) - 1)
    last = len(data) - len(wanted)
    return last if found < 0 and last >= start and data[last:] == wanted else found
