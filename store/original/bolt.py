"""Reads and writes BoltDB, the key-value file of the original's Raft log. A *bucket* is one of its tables. Pure.

Pages are little-endian. Each has the header `u64 ID | u16 flags | u16 count | u32 overflow pages`, followed by elements
whose offsets are relative to the element itself. A branch element is `u32 offset | u32 key size | u64 page`, and a leaf
element is `u32 flags | u32 offset | u32 key size | u32 value size`.

Pages 0 and 1 are meta pages that are written alternately, and the valid one with the higher transaction ID is current.
A bucket is stored as a value that holds its root page number, or 0 followed by an inline page.
"""

import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from store.errors import CorruptionError
from store.original.record import Buffer, damage

PAGE: Final = struct.Struct("<QHHI")
META: Final = struct.Struct("<IIIIQQQQQQ")
"""Meta page: magic, version, page size, flags, root bucket (page, counter), free list, pages, transaction, checksum."""
BRANCH: Final = struct.Struct("<IIQ")
LEAF: Final = struct.Struct("<IIII")
BUCKET: Final = struct.Struct("<QQ")

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
IS_BRANCH: Final = 0x01
IS_LEAF: Final = 0x02
IS_META: Final = 0x04
IS_FREE_LIST: Final = 0x10
IS_BUCKET: Final = 0x01

DEPTH_MAX: Final = 32
"""Maximum depth of a B-tree. No valid tree is deeper, and the limit stops cycles in a damaged one."""

PAGE_SIZES: Final = tuple(1 << power for power in range(9, 17))

WRITTEN_PAGE_BYTES: Final = 4096
LEAF_ITEMS: Final = 256
"""The number of keys in a leaf that is written. One branch page then holds a bucket of up to 16 million keys."""


class BoltFile:
    """A read-only view of the BoltDB file `name`, whose content is `data`. Every method may raise CorruptionError."""

    def __init__(self, data: Buffer, name: str) -> None:
        self._data = data
        self._name = name
        # The first meta page gives the page size, but it may be damaged, so try every size to find the second.
        metas = [self._meta(position) for position in (0, *PAGE_SIZES)]
        valid = [meta for meta in metas if meta is not None]
        if not valid:
            raise damage(name, 0, f"a BoltDB file of version {VERSION}", "something else")
        _, self._page_size, self._root = max(valid)

    def items(self, bucket: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys from `start` on, in order, with their values. A bucket that does not exist is empty."""
        for key, value, flags in self._walk(self._data, self._root * self._page_size, 0):
            if key == bucket and flags & IS_BUCKET:
                root, _ = BUCKET.unpack_from(value)
                inline = root == 0
                data, position = (value, BUCKET.size) if inline else (self._data, root * self._page_size)
                yield from ((key, value) for key, value, _ in self._walk(data, position, 0, start))

    def _meta(self, position: int) -> tuple[int, int, int] | None:
        """Return the transaction ID, page size and root page of the meta page at `position`, or None if invalid."""
        if position + PAGE.size + META.size > len(self._data):
            return None
        start = position + PAGE.size
        fields = META.unpack_from(self._data, start)
        magic, version, page_size, _, root, _, _, _, transaction, checksum = fields
        if (magic, version) != (MAGIC, VERSION) or position not in (0, page_size):
            return None
        if checksum != fnv64a(self._data[start : start + META.size - 8]):
            return None
        return transaction, page_size, root

    def _walk(self, data: Buffer, position: int, depth: int, start: bytes = b"") -> Iterator[tuple[bytes, bytes, int]]:
        """Yield the key, value and flags of the elements from key `start` on, in the subtree at byte `position`."""
        try:
            _, flags, count, _ = PAGE.unpack_from(data, position)
            if depth > DEPTH_MAX or not flags & (IS_BRANCH | IS_LEAF):
                raise self._damaged(position, f"flags {flags}")
            for number in range(count):
                if flags & IS_BRANCH:
                    _, _, page = BRANCH.unpack_from(data, position + PAGE.size + number * BRANCH.size)
                    # Two later keys must agree, so that one damaged key cannot hide entries.
                    later = (_branch_key(data, position, number + step) for step in (1, 2))
                    if number + 2 >= count or max(later) >= start:
                        yield from self._walk(data, page * self._page_size, depth + 1, start)
                    continue
                at = position + PAGE.size + number * LEAF.size
                element_flags, offset, key_size, value_size = LEAF.unpack_from(data, at)
                value_at = at + offset + key_size
                value = data[value_at : value_at + value_size]
                if len(value) != value_size:
                    raise self._damaged(position, f"{len(value)} bytes of {value_size}")
                if (key := data[at + offset : value_at]) >= start:
                    yield key, value, element_flags
        except struct.error as error:
            raise self._damaged(position, str(error)) from error

    def _damaged(self, position: int, actual: str) -> CorruptionError:
        return damage(self._name, position, "a B-tree page", actual)


def _branch_key(data: Buffer, position: int, number: int) -> bytes:
    """Return the first key of a branch page's child."""
    at = position + PAGE.size + number * BRANCH.size
    offset, key_size, _ = BRANCH.unpack_from(data, at)
    return data[at + offset : at + offset + key_size]


def bolt_file(buckets: Mapping[bytes, Mapping[bytes, bytes]]) -> bytes:
    """Return the content of a BoltDB file with the given keys and values in each bucket."""
    pages = bytearray(2 * WRITTEN_PAGE_BYTES)  # the meta pages are filled in last
    free_list = _add_page(pages, IS_FREE_LIST, 0, b"")
    roots = [(name, BUCKET.pack(_add_tree(pages, sorted(buckets[name].items())), 0)) for name in sorted(buckets)]
    root = _add_leaf(pages, roots, IS_BUCKET)
    for number in (0, 1):
        fields = (MAGIC, VERSION, WRITTEN_PAGE_BYTES, 0, root, 0, free_list, len(pages) // WRITTEN_PAGE_BYTES, number)
        PAGE.pack_into(pages, start := number * WRITTEN_PAGE_BYTES, number, IS_META, 0, 0)
        META.pack_into(pages, start + PAGE.size, *fields, fnv64a(META.pack(*fields, 0)[:-8]))
    return bytes(pages)


def _add_tree(pages: bytearray, items: Sequence[tuple[bytes, bytes]]) -> int:
    """Append a B-tree with the sorted `items` to `pages`, and return the number of its root page."""
    if len(items) <= LEAF_ITEMS:
        return _add_leaf(pages, items, 0)
    starts = range(0, len(items), LEAF_ITEMS)
    elements, keys = bytearray(), bytearray()
    for number, start in enumerate(starts):
        key, leaf = items[start][0], _add_leaf(pages, items[start : start + LEAF_ITEMS], 0)
        elements += BRANCH.pack((len(starts) - number) * BRANCH.size + len(keys), len(key), leaf)
        keys += key
    return _add_page(pages, IS_BRANCH, len(starts), bytes(elements + keys))


def _add_leaf(pages: bytearray, items: Sequence[tuple[bytes, bytes]], element_flags: int) -> int:
    elements, data = bytearray(), bytearray()
    for number, (key, value) in enumerate(items):
        elements += LEAF.pack(element_flags, (len(items) - number) * LEAF.size + len(data), len(key), len(value))
        data += key + value
    return _add_page(pages, IS_LEAF, len(items), bytes(elements + data))


def _add_page(pages: bytearray, flags: int, count: int, content: bytes) -> int:
    """Append a page with `count` elements, and as many overflow pages as it needs. Return its number."""
    number, overflow = len(pages) // WRITTEN_PAGE_BYTES, (PAGE.size + len(content) - 1) // WRITTEN_PAGE_BYTES
    pages += (PAGE.pack(number, flags, count, overflow) + content).ljust((1 + overflow) * WRITTEN_PAGE_BYTES, b"\0")
    return number


def fnv64a(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash of `data`, which BoltDB uses as the checksum of a meta page."""
    digest = 0xCBF29CE484222325
    for byte in data:
        digest = (digest ^ byte) * 0x100000001B3 & (1 << 64) - 1
    return digest
