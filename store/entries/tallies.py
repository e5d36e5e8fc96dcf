"""Stores how often unacknowledged messages of a subscription or queue group were delivered. Pure.

The leader sets a 16-bit value, called a tally, for some pending sequences; the store does not interpret it. The values
are grouped into pages of consecutive sequences. Each page is held in memory in its encoded form, so a change moves at
most one page of bytes, and encoding only copies the pages.
"""

import struct
from array import array
from bisect import bisect_left
from typing import Final

TALLY_MAX: Final = 65535

PAGE: Final = 8192
"""The number of sequences in a page. It is part of the stored format: a full page of 32 KiB fits a MySQL BLOB."""

HEAD: Final = struct.Struct("<QI")
"""The header of an encoded page: its number and its length in bytes."""


class Tallies(dict[int, "array[int]"]):
    """Delivery counts of pending sequences, stored as a mapping from page number to page.

    The class is a dict so that an empty instance, which most subscriptions have, is cheap to create and to test.
    Invariants: page `seq // PAGE` has the item `seq % PAGE << 16 | value` for each nonzero value, the items of a page
    are in ascending order, and no page is empty.
    """

    __slots__ = ()

    def at(self, seq: int) -> int:
        """Return the tally of message `seq`, or 0 if it has none."""
        page = self.get(seq // PAGE)
        if page is None:
            return 0
        index = bisect_left(page, seq % PAGE << 16)
        return page[index] & TALLY_MAX if index < len(page) and page[index] >> 16 == seq % PAGE else 0

    def put(self, seq: int, value: int) -> bool:
        """Set the tally of message `seq`, or remove it if `value` is 0. Return whether anything changed."""
        number, offset = divmod(seq, PAGE)
        page, item = self.get(number), offset << 16 | value
        if page is None:
            if value:
                self[number] = array("I", [item])
            return value != 0
        index = bisect_left(page, offset << 16)
        if index == len(page) or page[index] >> 16 != offset:
            if value:
                page.insert(index, item)
            return value != 0
        if page[index] == item:
            return False
        if value:
            page[index] = item
        elif len(page) > 1:
            del page[index]
        else:
            del self[number]
        return True

    def drop(self, first: int, last: int) -> bool:
        """Remove the tallies of messages `first` to `last`, inclusive. Return whether there were any."""
        if first == last:
            return self.put(first, 0)
        numbers, has_dropped = range(first // PAGE, last // PAGE + 1), False
        for number in numbers if len(numbers) <= len(self) else [stored for stored in self if stored in numbers]:
            page = self.get(number)
            if page is not None:
                begin = bisect_left(page, first - number * PAGE << 16)
                end = bisect_left(page, last + 1 - number * PAGE << 16)
                has_dropped |= begin < end
                del page[begin:end]
                if not page:
                    del self[number]
        return has_dropped

    def encode_page(self, number: int) -> bytes:
        return self[number].tobytes()

    def decode_page(self, number: int, data: bytes) -> None:
        """Add a page that `encode_page` serialized. Raises ValueError if its length is invalid."""
        if not 0 < len(data) <= 4 * PAGE or len(data) % 4:
            raise ValueError(
                f"page {number} of delivery counts has {len(data)} bytes, allowed: 4 to {4 * PAGE} in steps of 4"
            )
        self[number] = array("I", data)

    def encode(self) -> bytes:
        """Serialize each page with its number and length. Equal contents give equal bytes, and no tallies give b""."""
        parts: list[bytes] = []
        for number in sorted(self):
            data = self.encode_page(number)
            parts += HEAD.pack(number, len(data)), data
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes) -> "Tallies":
        """Decode the output of `encode`. Raises ValueError or struct.error if `data` is truncated."""
        tallies, end = cls(), 0
        while end < len(data):
            number, size = HEAD.unpack_from(data, end)
            end += HEAD.size + size
            if end > len(data):
                raise ValueError(f"delivery counts are truncated: {len(data)} bytes, but page {number} ends at {end}")
            tallies.decode_page(number, data[end - size : end])
        return tallies
