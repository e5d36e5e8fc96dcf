"""Tracks how far the Raft log lags behind the dispatchers, and whose progress goes into the next entry (B253)."""

from dataclasses import dataclass, field
from typing import Final

from server.broker.delivery.scheduler import Schedulable
from server.broker.ingest.batches import Batches
from store.entries.operations import GroupProgress, Operation, Progress, SetDelays, Unsubscribe
from store.machine.state import Consumer, QueueGroup, Subscription

UNREPORTED_MAX: Final = 4096
"""The number of dropped or reassigned messages awaiting replication at which a dispatcher pauses redelivery. It bounds
the size of one progress operation, which is encoded and applied without yielding (B442)."""

DEFERRED_MAX: Final = 8
"""The most messages whose ack or delivery waits for `ack_flush_interval`. A crash redelivers them (B495)."""

AnyProgress = Progress | GroupProgress


def acknowledgement(record: Consumer, seqs: list[int]) -> AnyProgress:
    """Return a log operation that only acknowledges `seqs`. They must ascend and be in the Raft log as sent."""
    if isinstance(record, QueueGroup):
        return GroupProgress(record.group_id, last_sent=0, floor=0, acked=tuple(seqs), moved=(), first=0, sent=b"")
    return Progress(record.subscription_id, last_sent=0, floor=0, acked=tuple(zip(seqs, seqs, strict=True)))


def succession(former: Subscription, subscription_id: int) -> list[Operation]:
    """Return the operations that replace an offline durable with a new one, which starts at its ack floor (B477)."""
    acked = tuple(former.acked.ranges())
    operations: list[Operation] = [
        Progress(subscription_id, former.last_sent, former.floor, acked, former.tallies.pairs(), former.lost)
    ]
    if former.delays:
        operations.append(SetDelays(subscription_id, former.delays.pairs()))
    return [*operations, Unsubscribe(former.subscription_id)]


@dataclass(slots=True)
class LogPosition:
    """What the Raft log has yet to record of one dispatcher, apart from its window. Only that dispatcher changes it."""

    last_sent: int
    """The last sent sequence that is committed, which limits how far delivery may run ahead. It is not read from the
    store, because an SQL store shows an entry's effects before the database has committed them (O522)."""
    send_limit: int
    """The highest sequence that may be sent. Invariant: it is SEND_AHEAD_MAX above `last_sent`."""
    lost: int
    """The number of messages that channel limits removed before they were acknowledged."""
    is_lost_reported: bool = True
    unreported: int = 0
    """The number of pending messages that were dropped or reassigned since progress was last applied."""


@dataclass(slots=True)
class ProgressQueue[S: Schedulable]:
    """The dispatchers with progress that is not in a log entry yet, by subscription or queue group ID."""

    batches: Batches
    changed: dict[int, S] = field(default_factory=dict)
    """The dispatchers for the next round. A dispatcher adds itself directly, which saves a call per delivery."""
    acks: int = 0
    """The number of acks that have arrived since `changed` was last taken."""
    _next: list[S] = field(default_factory=list)
    """The remaining dispatchers of the current round, in reverse order."""
    _urgent: dict[int, S] = field(default_factory=dict)

    def __len__(self) -> int:
        return len(self.changed) + len(self._next) + len(self._urgent)

    def hurry(self, dispatcher: S) -> None:
        """Put the dispatcher's progress into the next entry, ahead of every operation that is not proposed yet."""
        self._urgent[dispatcher.key] = dispatcher
        self.batches.want_progress(at_once=True)

    def flush(self, dispatcher: S) -> None:
        """Queue the dispatcher's progress, and have it proposed without waiting for the usual interval."""
        self.changed[dispatcher.key] = dispatcher
        self.batches.want_progress(at_once=True)

    def forget(self, dispatcher: S) -> None:
        self.changed.pop(dispatcher.key, None)

    def take(self, max_count: int) -> list[S]:
        """Remove and return the urgent dispatchers, and the `max_count` others that have waited longest."""
        if not self._next:
            self._next = list(self.changed.values())[::-1]
            self.changed = {}
            self.acks = 0

        taken = self._next[-max_count:] + list(self._urgent.values())
        del self._next[-max_count:]
        self._urgent.clear()

        if self._next:
            self.batches.want_progress(at_once=True)
        elif not self.changed:
            self.batches.note_all_progress_taken()
        return taken[::-1]
