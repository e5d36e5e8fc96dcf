"""With partitioning, remembers the subscribe requests that their clients have given up (O787). Pure.

When a subscribe request times out, stan.go sends a close request that names the delivery inbox and has no reply
subject. That request can overtake the subscribe request, which may be waiting for its client or be forwarded by a
channel move. The inbox is never used again, so the close takes effect in any order, and however often it arrives.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from store.machine.closed_connections import digest

KEPT_MAX: Final = 65_536
"""Maximum number of requests that are remembered. The oldest are dropped."""


@dataclass(slots=True)
class AbandonedInboxes:
    """The delivery inboxes that clients have closed without waiting for a reply."""

    _digests: OrderedDict[bytes, None] = field(default_factory=OrderedDict)

    def add(self, client_id: str, inbox: str) -> None:
        self._digests[digest(inbox, client_id.encode())] = None
        if len(self._digests) > KEPT_MAX:
            self._digests.popitem(last=False)

    def has(self, client_id: str, inbox: str) -> bool:
        return bool(self._digests) and digest(inbox, client_id.encode()) in self._digests
