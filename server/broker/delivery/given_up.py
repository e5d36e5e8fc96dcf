"""Counts the dead-lettered and dropped messages of each subscription and queue group, for monitoring (O351). Pure.

The counts are not replicated. They outlive their subscription, because a subscriber that fails often disconnects too.
For the same reason, a consumer that has lost messages to limits leaves its total here when it disconnects.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from server.broker.recent_counts import RecentCount
from store.machine.state import Group, Subscription

CONSUMERS_MAX: Final = 10_000
"""The number of consumers whose counts are kept. The one that has not given up a message for longest is forgotten."""


class Consumer(NamedTuple):
    """The names that identify a plain subscription or a queue group to an operator. Those that do not apply are ""."""

    channel: str
    client_id: str = ""
    durable: str = ""
    queue_group: str = ""

    @classmethod
    def of(cls, channel: str, record: Subscription | Group) -> "Consumer":
        if isinstance(record, Group):
            return cls(channel, "", record.durable_name, record.name)
        return cls(channel, record.client_id, record.durable_name)


@dataclass(slots=True)
class GivenUp:
    """The messages of one consumer that have reached `max_deliveries` under this leader."""

    consumer: Consumer
    dead_letters: RecentCount = field(default_factory=RecentCount)
    dropped: RecentCount = field(default_factory=RecentCount)
    lost: int = 0
    """The total of messages that limits had removed when the consumer last disconnected."""


class GivenUpCounts(OrderedDict[int, GivenUp]):
    """The counts by subscription ID or queue group ID, the most recently used last."""

    def of(self, key: int, channel: str, record: Subscription | Group) -> GivenUp:
        """Return the counts of a consumer that is giving up a message, or is leaving with losses."""
        if key not in self:
            self[key] = GivenUp(Consumer.of(channel, record))
            if len(self) > CONSUMERS_MAX:
                self.popitem(last=False)
        self.move_to_end(key)
        return self[key]
