"""The record of the client connections that a cluster group has closed most recently (O790). Pure.

The requests of a client reach the cluster groups with different delays. The record lets a leader recognise a connect
request that arrives after it has learned from another cluster group that the connection is closed. It holds a *digest*
(a fixed-size hash) of each connection, and is stored in numbered *pages* of concatenated digests. The record also holds
the leader's *marks* (O786): values of the size of a digest, which flag clients that may have lost subscriptions.

Entries that a node applied before 0.4.0 are missing from its record, so that can differ between nodes. Only the leader
reads it, and the result of an operation never depends on it.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Final

DIGEST_BYTES: Final = 8

MARK_PREFIX: Final = bytes(3)
"""The first bytes of a mark. Other cluster groups skip marks when they merge this record into their own."""

PAGE_BYTES: Final = 128 * DIGEST_BYTES
"""The size of a full page. Pages are stored separately, so closing a client rewrites at most this much."""

PAGES_MAX: Final = 512
"""The number of pages that are kept, which is enough for 65,536 connections."""


def digest(heartbeat_inbox: str, conn_id: bytes) -> bytes:
    """Return a connection's digest. Each connection has a new heartbeat inbox, and in most clients a new `conn_id`."""
    identity = b"%b %b" % (heartbeat_inbox.encode(), conn_id)
    return blake2b(identity, digest_size=DIGEST_BYTES, usedforsecurity=False).digest()


def split(digests: bytes) -> Iterator[bytes]:
    return (digests[start : start + DIGEST_BYTES] for start in range(0, len(digests) - DIGEST_BYTES + 1, DIGEST_BYTES))


@dataclass(slots=True)
class ClosedConnections:
    """The digests of closed connections, in the order in which they were recorded."""

    pages: dict[int, bytes] = field(default_factory=dict)
    """The concatenated digests by page number. The numbers ascend, and only the last page may grow."""
    _known: set[bytes] = field(default_factory=set, compare=False)

    def __contains__(self, item: bytes) -> bool:
        return item in self._known

    def load(self, number: int, page: bytes) -> None:
        """Add a stored page. Pages must be loaded in ascending order."""
        self.pages[number] = page
        self._known.update(split(page))

    def add(self, digests: Iterable[bytes], changed: set[int]) -> None:
        """Add `digests`, evicting the oldest if the record is full. Add the affected page numbers to `changed`."""
        pages = self.pages
        for item in digests:
            if item in self._known:
                continue

            number = next(reversed(pages), 1)
            if len(pages.get(number, b"")) >= PAGE_BYTES:
                number += 1
            pages[number] = pages.get(number, b"") + item
            self._known.add(item)
            changed.add(number)

            if len(pages) > PAGES_MAX:
                oldest = next(iter(pages))
                self._known.difference_update(split(pages.pop(oldest)))
                changed.add(oldest)

    def discard(self, mark: bytes, changed: set[int]) -> None:
        """Remove a mark if it is recorded. The number of the affected page is added to `changed`."""
        if mark not in self._known:
            return
        self._known.remove(mark)
        # `mark in page` is only a quick filter, because it also matches across two digests.
        number = next(number for number, page in reversed(self.pages.items()) if mark in page and mark in split(page))
        self.pages[number] = b"".join(other for other in split(self.pages[number]) if other != mark)
        if not self.pages[number]:
            del self.pages[number]
        changed.add(number)

    def recent(self) -> bytes:
        """Return the newest digests, for another cluster group to merge into its record.

        They fill at most half of a record, which leaves room for the connections that it has closed itself.
        """
        return b"".join(list(self.pages.values())[-PAGES_MAX // 2 :])
