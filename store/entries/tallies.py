"""Stores values for the unacknowledged messages of a subscription or queue group. Pure.

The leader sets a 16-bit *tally* (how often a message was delivered) or a 64-bit *delay* (when it is due again) for some
pending sequences; the store interprets neither. The values are grouped into pages of consecutive sequences. Each page
is held in memory in its encoded form, so a change moves at most one page of bytes, and encoding only copies the pages.
"""

import struct
from array import array
from bisect import bisect_left
from typing import ClassVar, Final, Self

TALLY_MAX: Final = 65535

PAGE: Final = 8192
"""The number of sequences in a page of tallies."""

DELAY_PAGE: Final = 2048
"""The number of sequences in a page of delays."""

PAGE_BYTES: Final = 32768
"""The size of a full page of either kind, which fits a MySQL BLOB. The page sizes are part of the stored format."""

HEAD: Final = struct.Struct("<QI")
"""The header of an encoded page: its number and its length in bytes."""


class TallyPages(dict[int, "array[int]"]):
    """Nonzero values of sequences, stored as a mapping from page number to page. Subclasses define a page's layout.

    The class is a dict so that an empty instance, which most subscriptions have, is cheap to create and to test.
    Invariants: the value of `seq` is in page `seq // span`, and no page is empty.
    """

    __slots__ = ()

    span: ClassVar[int]
    typecode: ClassVar[str]
    noun: ClassVar[str]
    """What error messages call the values."""

    def put(self, seq: int, value: int) -> bool:
        """Set the value of message `seq`, or remove it if `value` is 0. Return whether anything changed."""
        raise NotImplementedError

    def _cut(self, number: int, first: int, last: int) -> bool:
        """Remove the values of messages `first` to `last` from one page. Return whether there were any."""
        raise NotImplementedError

    def drop(self, first: int, last: int) -> bool:
        """Remove the values of messages `first` to `last`, inclusive. Return whether there were any."""
        if first == last:
            return self.put(first, 0)
        numbers, has_dropped = range(first // self.span, last // self.span + 1), False
        for number in numbers if len(numbers) <= len(self) else [stored for stored in self if stored in numbers]:
            if number in self:
                has_dropped |= self._cut(number, first, last)
                if not self[number]:
                    del self[number]
        return has_dropped

    def encode_page(self, number: int) -> bytes:
        return self[number].tobytes()

    def decode_page(self, number: int, data: bytes) -> None:
        """Add a page that `encode_page` serialized. Raises ValueError if its length is invalid."""
        step = PAGE_BYTES // self.span
        if not 0 < len(data) <= PAGE_BYTES or len(data) % step:
            raise ValueError(
                f"page {number} of {self.noun} has {len(data)} bytes, "
                f"allowed: {step} to {PAGE_BYTES} in steps of {step}"
            )
        self[number] = array(self.typecode, data)

    def encode(self) -> bytes:
        """Serialize each page with its number and length. Equal contents give equal bytes, and no values give b""."""
        parts: list[bytes] = []
        for number in sorted(self):
            data = self.encode_page(number)
            parts += HEAD.pack(number, len(data)), data
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode the output of `encode`. Raises ValueError or struct.error if `data` is truncated."""
        pages, end = cls(), 0
        while end < len(data):
            number, size = HEAD.unpack_from(data, end)
            end += HEAD.size + size
            if end > len(data):
                raise ValueError(f"{cls.noun} are truncated: {len(data)} bytes, but page {number} ends at {end}")
            pages.decode_page(number, data[end - size : end])
        return pages


class Tallies(TallyPages):
    """Delivery counts. A page has the item `seq % PAGE << 16 | value` for each message, in ascending order."""

    __slots__ = ()

    span, typecode, noun = PAGE, "I", "delivery counts"

    def pairs(self) -> tuple[tuple[int, int], ...]:
        """Return each sequence with its tally."""
        return tuple((number * PAGE + (item >> 16), item & TALLY_MAX) for number, page in self.items() for item in page)

    def at(self, seq: int) -> int:
        """Return the tally of message `seq`, or 0 if it has none."""
        page = self.get(seq // PAGE)
        if page is None:
            return 0
        index = bisect_left(page, seq % PAGE << 16)
        return page[index] & TALLY_MAX if index < len(page) and page[index] >> 16 == seq % PAGE else 0

    def put(self, seq: int, value: int) -> bool:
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

    def _cut(self, number: int, first: int, last: int) -> bool:
        page = self[number]
        begin = bisect_left(page, first - number * PAGE << 16)
        end = bisect_left(page, last + 1 - number * PAGE << 16)
        del page[begin:end]
        return begin < end


class Delays(TallyPages):
    """Redelivery delays. The first half of a page has the sequences in ascending order, and the second their values."""

    __slots__ = ()

    span, typecode, noun = DELAY_PAGE, "Q", "redelivery delays"

    def pairs(self) -> tuple[tuple[int, int], ...]:
        """Return each sequence with its delay."""
        return tuple(pair for page in self.values() for pair in zip(page, page[len(page) // 2 :], strict=False))

    def at(self, seq: int) -> int:
        """Return the delay of message `seq`, or 0 if it has none."""
        page = self.get(seq // DELAY_PAGE)
        if page is None:
            return 0
        count = len(page) // 2
        index = bisect_left(page, seq, 0, count)
        return page[count + index] if index < count and page[index] == seq else 0

    def put(self, seq: int, value: int) -> bool:
        number = seq // DELAY_PAGE
        page = self.get(number)
        if page is None:
            if value:
                self[number] = array("Q", [seq, value])
            return value != 0
        count = len(page) // 2
        index = bisect_left(page, seq, 0, count)
        if index == count or page[index] != seq:
            if value:
                page.insert(count + index, value)
                page.insert(index, seq)
            return value != 0
        if page[count + index] == value:
            return False
        if value:
            page[count + index] = value
        elif count > 1:
            del page[count + index], page[index]
        else:
            del self[number]
        return True

    def _cut(self, number: int, first: int, last: int) -> bool:
        page = self[number]
        count = len(page) // 2
        begin, end = bisect_left(page, first, 0, count), bisect_left(page, last + 1, 0, count)
        del page[count + begin : count + end], page[begin:end]
        return begin < end
