"""Records which queue member holds each pending message of a queue group. Pure.

Each queue member is identified by a number, its *slot*. Every sequence up to the last one sent is either acknowledged
or held by exactly one slot, so no message can be lost (B394). All sequences up to the *floor* are acknowledged.

A *page* is an array with the two-byte slots of PAGE consecutive sequences, in which 0 means acknowledged. Empty pages
are dropped, so that one message that is never acknowledged does not make the state grow with the channel. Both the
leader's dispatcher and the replicated state use this class.
"""

import struct
from array import array
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain, compress, count, cycle
from typing import Final

SLOT_MAX: Final = 65535

DENSE_WINDOW: Final = 8192
"""How many of the newest sequences are stored as an array of slots. Older pending ones are listed individually.

The value is part of the stored format.
"""

PAGE: Final = 256

ACKED: Final = array("H", [0])
"""An array with the single slot value 0 (acknowledged). `ACKED * PAGE` is the fastest way to create an empty page."""

SEARCH_MAX: Final = 16
"""To list the messages of up to this many slots, each slot is searched for. For more, one full scan is faster."""

NOT_ZERO: Final = b"\0" + b"\1" * 255
"""Translation table that maps every byte except 0 to 1."""

HEAD: Final = struct.Struct("<QI")
"""The header of a serialized `Holders`: the last sequence sent, and how many pending ones are listed individually."""


class Holders:
    """Maps each pending message of a queue group to the slot that holds it.

    Invariants: `_pages[seq // PAGE][seq % PAGE]` is the slot of `seq`, and the keys of `_pages` ascend. Only pages
    marked as modified (`_changed`) can be empty or have an outdated cached encoding (`_encoded`).
    """

    __slots__ = ("_changed", "_encoded", "_pages", "floor", "last")

    def __init__(self, floor: int) -> None:
        self.floor = floor
        self.last = floor
        self._pages: dict[int, array[int]] = {}
        self._changed: dict[int, None] = {}
        self._encoded: dict[int, tuple[bytes, bytes]] = {}
        """The encoded pending sequences and slots of each page, cached until the page changes."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Holders) and self.encode() == other.encode()

    __hash__ = None  # type: ignore[assignment]  # mutable

    def at(self, seq: int) -> int:
        """Return the slot that holds `seq`, or 0 if the message is acknowledged or unsent."""
        page = self._pages.get(seq // PAGE)
        return 0 if page is None else page[seq % PAGE]

    def put(self, seq: int, slot: int) -> None:
        """Assign the message `seq` to `slot`, or acknowledge it if `slot` is 0. Do nothing unless it is pending."""
        number = seq // PAGE
        page = self._pages.get(number)
        if page is not None and page[seq % PAGE]:
            page[seq % PAGE] = slot
            self._changed[number] = None

    def take(self, seq: int) -> int:
        """Acknowledge `seq`. Return the slot that held it, or 0 if it was not pending."""
        number = seq // PAGE
        page = self._pages.get(number)
        if page is None:
            return 0
        slot = page[seq % PAGE]
        page[seq % PAGE] = 0
        self._changed[number] = None
        return slot

    def take_held(self, seqs: list[int], slot: int) -> int:
        """Acknowledge `seqs` in order until one is not held by `slot`, and return how many were acknowledged."""
        pages, changed, taken = self._pages, self._changed, 0
        for seq in seqs:
            number, index = seq // PAGE, seq % PAGE
            page = pages.get(number)
            if page is None or page[index] != slot:
                break
            page[index] = 0
            changed[number] = None
            taken += 1
        return taken

    def assign(self, seqs: Iterable[int], slot: int) -> None:
        """Assign the messages `seqs`, which must all be pending, to `slot`."""
        pages, changed = self._pages, self._changed
        for seq in seqs:
            number = seq // PAGE
            pages[number][seq % PAGE] = slot
            changed[number] = None

    def assign_all(self, slot: int) -> None:
        ones = int.from_bytes(b"\1\0" * PAGE, "little")
        for number, page in self._pages.items():
            # Treat the page as one integer with a bit set for each nonzero byte. This is much faster than a loop.
            bits = int.from_bytes(page.tobytes().translate(NOT_ZERO), "little")
            self._replace_page(number, array("H", (((bits | bits >> 8) & ones) * slot).to_bytes(2 * PAGE, "little")))

    def redistribute(self, slot: int, others: Iterable[int]) -> bool:
        """Assign the messages of `slot` round-robin to `others`, oldest first. Return whether it held any."""
        recipients, needle, has_held = cycle(others), array("H", [slot]).tobytes(), False
        for number, page in self._pages.items():
            data = page.tobytes()
            if needle not in data:
                continue
            if data.count(needle) > PAGE // 8:
                reassigned = array("H", [next(recipients) if held == slot else held for held in page])
            else:
                reassigned = page[:]
                for index in _indexes(data, needle):
                    reassigned[index] = next(recipients)
            has_held |= reassigned != page
            self._replace_page(number, reassigned)
        return has_held

    def _replace_page(self, number: int, page: array[int]) -> None:
        """Overwrite page `number` with `page`, which has the same sequences pending, so only slots are re-encoded."""
        self._pages[number][:] = page
        if number in self._encoded:
            seqs, _ = self._encoded[number]
            self._encoded[number] = seqs, _encode_slots(page, seqs)

    def append(self, slots: array[int]) -> None:
        """Record new deliveries: the messages after the last sent sequence went to `slots`, one each, in order."""
        number, index = divmod(self.last + 1, PAGE)
        end = index + len(slots)
        self.last += len(slots)
        if index < end <= PAGE:
            self._page(number)[index:end] = slots
        elif slots:
            self._page(number)[index:] = slots[: PAGE - index]
            for later, start in enumerate(range(PAGE - index, len(slots), PAGE), number + 1):
                part = slots[start : start + PAGE]
                self._page(later)[: len(part)] = part

    def _page(self, number: int) -> array[int]:
        """Return page `number` for modification. It is created if missing, in which case no later page may exist."""
        self._changed[number] = None
        page = self._pages.get(number)
        if page is None:
            page = self._pages[number] = ACKED * PAGE
        return page

    def skip(self, last: int) -> None:
        """Advance the last sent sequence to `last`, treating the skipped sequences as acknowledged."""
        assert last >= self.last
        self.last = last

    def advance(self, floor: int = 0) -> None:
        """Acknowledge all messages up to `floor`, then raise `self.floor` to just below the oldest unacked one."""
        if floor >= self.last:
            self._pages.clear()
            self._changed.clear()
            self._encoded.clear()
        elif floor > self.floor:
            while self._pages and (number := next(iter(self._pages))) < floor // PAGE:
                del self._pages[number]
                self._encoded.pop(number, None)
            number, index = divmod(floor, PAGE)
            if number in self._pages:
                self._page(number)[: index + 1] = ACKED * (index + 1)
        if self._changed:
            self._process_changed_pages()
        self.floor = self.last
        for number, page in self._pages.items():
            self.floor = number * PAGE + _leading_zeros(page) - 1
            break

    def _process_changed_pages(self) -> None:
        empty = bytes(2 * PAGE)
        for number in self._changed:
            self._encoded.pop(number, None)
            if number in self._pages and self._pages[number].tobytes() == empty:
                del self._pages[number]
        self._changed.clear()

    # ---- queries

    @property
    def size(self) -> int:
        """The approximate number of sequences that a scan for all pending messages has to visit."""
        return min(len(self._pages) * PAGE, self.last - self.floor)

    def pages(self) -> Iterator[tuple[int, array[int]]]:
        """Yield each page with its first sequence, in ascending order. Pages may change during the iteration."""
        for number in tuple(self._pages):
            page = self._pages.get(number)
            if page is not None:
                yield number * PAGE, page

    def is_any_held(self, first: int, last: int) -> bool:
        """Return whether any sequence from `first` to `last`, inclusive, is pending."""
        for number in range(max(first, self.floor) // PAGE, last // PAGE + 1):
            page, base = self._pages.get(number), number * PAGE
            if page is not None and any(page[max(first - base, 0) : last + 1 - base]):
                return True
        return False

    def held(self) -> list[int]:
        """Return all pending sequences in ascending order."""
        return [*compress(count(base), page) for base, page in self.pages()]

    def held_by(self, slots: Collection[int]) -> defaultdict[int, list[int]]:
        """Return the pending sequences of each of `slots`, in ascending order."""
        by_slot: defaultdict[int, list[int]] = defaultdict(list)
        if len(slots) > SEARCH_MAX:
            wanted = set(slots)
            for base, page in self.pages():
                for seq, slot in compress(enumerate(page, base), map(wanted.__contains__, page)):
                    by_slot[slot].append(seq)
            return by_slot
        for slot in slots:
            seqs, needle = by_slot[slot], array("H", [slot]).tobytes()
            for number, page in self._pages.items():
                data = page.tobytes()
                if needle not in data:
                    continue
                if data.count(needle) > PAGE // 8:
                    seqs += compress(count(number * PAGE), map(slot.__eq__, page))
                else:
                    seqs += [number * PAGE + index for index in _indexes(data, needle)]
        return by_slot

    def counts(self) -> dict[int, int]:
        return Counter(filter(None, chain.from_iterable(self._pages.values())))

    def count_below(self, seq: int) -> int:
        """Return the number of pending sequences below `seq`."""
        total = 0
        for number, page in self._pages.items():
            if number * PAGE >= seq:
                break
            slots = page[: seq - number * PAGE]
            total += len(slots) - slots.count(0)
        return total

    def slots_from(self, seq: int) -> bytes:
        """Encode the slots of the messages from `seq`, which must be above the floor, to the last pending one."""
        data = self._slots_from(seq).tobytes().rstrip(b"\0")
        return data + bytes(len(data) % 2)

    def _slots_from(self, seq: int) -> array[int]:
        first, index = divmod(seq, PAGE)
        slots = (self._pages.get(first) or ACKED * PAGE)[index:]
        for number in range(first + 1, self.last // PAGE + 1):
            slots += self._pages.get(number) or ACKED * PAGE
        return slots[: self.last + 1 - seq]

    # ---- copies and encoding

    @classmethod
    def of(cls, last: int, held: Mapping[int, int]) -> Holders:
        """Build an instance from the last sent sequence and the slot of each pending sequence."""
        holders = cls(last)
        for seq in sorted(held):
            holders._page(seq // PAGE)[seq % PAGE] = held[seq]
        holders.advance()
        return holders

    def copy(self) -> Holders:
        holders = Holders(self.last)
        holders._pages = {number: page[:] for number, page in self._pages.items()}
        holders._changed = self._changed.copy()
        holders.advance()
        return holders

    def encode(self) -> bytes:
        """Serialize the record in little-endian byte order. Equal contents produce equal bytes.

        Layout: `header | older pending sequences | their slots | array of slots of the newest DENSE_WINDOW sequences`.
        """
        self._process_changed_pages()
        start = max(self.last - DENSE_WINDOW + 1, self.floor + 1)
        older: list[tuple[bytes, bytes]] = []
        for number, page in self._pages.items():
            base = number * PAGE
            if base + PAGE > start:
                older.append(_encode_held(base, page[: max(start - base, 0)]))
                break
            if number not in self._encoded:
                self._encoded[number] = _encode_held(base, page)
            older.append(self._encoded[number])
        seqs, slots = zip(*older, strict=True) if older else ((), ())
        newest = self._slots_from(start)
        head = HEAD.pack(self.last, sum(map(len, slots)) // 2)
        return b"".join((head, *seqs, *slots, newest[_leading_zeros(newest) :].tobytes()))

    @classmethod
    def decode(cls, data: bytes) -> Holders:
        """Decode the output of `encode`. Raises ValueError or struct.error if `data` is malformed."""
        last, number = HEAD.unpack_from(data)
        end = HEAD.size + number * array("Q").itemsize
        seqs = array("Q", bytes(data[HEAD.size : end]))
        slots = array("H", bytes(data[end:]))
        if len(seqs) != number or len(slots) < number:
            raise ValueError(
                f"the record of a queue group's unacknowledged messages is truncated: {len(data)} bytes "
                f"cannot contain the {number} sequence numbers that it announces"
            )
        holders = cls.of(last - (len(slots) - number), dict(zip(seqs, slots, strict=False)))
        holders.append(slots[number:])
        holders.advance()
        return holders


def _encode_held(base: int, slots: array[int]) -> tuple[bytes, bytes]:
    seqs = array("Q", compress(count(base), slots)).tobytes()
    return seqs, _encode_slots(slots, seqs)


def _encode_slots(slots: array[int], seqs: bytes) -> bytes:
    """Return the nonzero `slots` as bytes. `seqs` has 8 bytes for each of them, and is used only to check the count."""
    data = slots.tobytes().replace(b"\0\0", b"")
    # The shortcut removes too much where one held slot ends with a zero byte and the next begins with one.
    return data if len(data) == len(seqs) // 4 else array("H", filter(None, slots)).tobytes()


def _indexes(page: bytes, slot: bytes) -> Iterator[int]:
    """Yield each index at which the encoded `slot` occurs in the encoded `page`."""
    at = page.find(slot)
    while at >= 0:
        if not at % 2:
            yield at // 2
        at = page.find(slot, at + 1)


def _leading_zeros(slots: array[int]) -> int:
    return len(slots) - (len(slots.tobytes().lstrip(b"\0")) + 1) // 2
