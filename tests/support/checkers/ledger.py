"""The ledger that the checkers share: it finds lost, invented, duplicated and reordered messages. Pure."""

import itertools
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from typing import Final

SHOWN_RANGES: Final = 20


class Numbers:
    """A set of integers whose size in memory depends only on the number of its gaps."""

    def __init__(self, ranges: Iterable[range] = ()) -> None:
        self._edges: list[int] = []
        """The start and the stop of each range, in ascending order."""
        for numbers in ranges:
            self.add(numbers)

    def __len__(self) -> int:
        return sum(map(len, self.ranges()))

    def __sub__(self, other: Numbers) -> Numbers:
        return Numbers(part for numbers in self.ranges() for part in other.split(numbers)[1])

    def __str__(self) -> str:
        texts = [f"{one[0]}-{one[-1]}" if len(one) > 1 else str(one[0]) for one in self.ranges()]
        return ", ".join(texts[:SHOWN_RANGES]) + (", …" if len(texts) > SHOWN_RANGES else "")

    def ranges(self) -> list[range]:
        return list(map(range, self._edges[::2], self._edges[1::2], strict=True))

    def add(self, numbers: range) -> None:
        low, high = bisect_left(self._edges, numbers.start), bisect_right(self._edges, numbers.stop)
        self._edges[low:high] = [edge for edge, at in ((numbers.start, low), (numbers.stop, high)) if at % 2 == 0]

    def split(self, numbers: range) -> tuple[list[range], list[range]]:
        """Return the parts of `numbers` that are in the set, and those that are not."""
        low, high = bisect_right(self._edges, numbers.start), bisect_left(self._edges, numbers.stop)
        edges = (numbers.start, *self._edges[low:high], numbers.stop)
        parts = list(itertools.starmap(range, itertools.pairwise(edges)))
        return parts[1 - low % 2 :: 2], parts[low % 2 :: 2]


@dataclass(frozen=True, slots=True)
class Ledger:
    """The publishes to one channel or stream, by unique IDs. `found` is always the IDs that a reader has found."""

    sent: dict[Hashable, str | None] = field(default_factory=dict)
    """The publisher of each message, in the order of sending. Even one that got an error may be stored (B214)."""
    owed: set[Hashable] | Numbers = field(default_factory=set)
    """The messages that must be found, usually because they were acknowledged."""

    def lost(self, found: set[Hashable] | Numbers) -> set[Hashable] | Numbers:
        return self.owed - found

    def invented(self, found: Iterable[Hashable]) -> set[Hashable]:
        return {one for one in found if one not in self.sent}

    def reordered(self, found: Iterable[Hashable]) -> set[Hashable]:
        """Return the messages that directly follow a later one of their publisher. Unknown messages are ignored."""
        position = {one: index for index, one in enumerate(self.sent)}
        by_publisher = defaultdict(list)
        for one in found:
            if one in self.sent:
                by_publisher[self.sent[one]].append(one)
        return {b for own in by_publisher.values() for a, b in itertools.pairwise(own) if position[b] < position[a]}


def duplicated(found: Iterable[Hashable]) -> list[Hashable]:
    return [one for one, times in Counter(found).items() if times > 1]
