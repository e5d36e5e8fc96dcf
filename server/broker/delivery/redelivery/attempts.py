"""Decides whether an expired ack wait is an *attempt*, which counts towards `max_deliveries` (B458). Pure.

A subscriber works through a *buffer* in its client, so an expired ack wait alone does not show that the handler has
seen the message. The evidence is the order of its acks.
"""

from bisect import bisect_left
from collections.abc import Callable
from operator import itemgetter
from typing import Final

from server.broker.delivery.clients.subscriber import LONG_AGO_NS
from server.broker.delivery.redelivery.pending import DeliveryHistory
from server.broker.delivery.redelivery_deadlines import SLACK_NS

ACK_PERIODS: Final = 16
"""The number of periods per ack wait in a subscriber's history of acks, which keeps only one item per period."""


class RecentEvents:
    """Remembers when an event last concerned a message below a given sequence, for at least `span_ns`."""

    __slots__ = ("_events", "_period_ns", "_span_ns")

    def __init__(self, span_ns: int, period_ns: int) -> None:
        self._events: list[tuple[int, int]] = []
        """Pairs of the lowest sequence and the latest time within one period. Both values ascend."""
        self._span_ns = span_ns
        self._period_ns = period_ns

    def note(self, seq: int, now_ns: int) -> None:
        """Record an event for message `seq`. Events within one period are merged into one."""
        events = self._events
        if events:
            latest_seq, latest_ns = events[-1]
            if latest_ns // self._period_ns == now_ns // self._period_ns:
                seq = min(seq, latest_seq)
        # This event supersedes the earlier ones with the same or a higher sequence.
        events[bisect_left(events, (seq,)) :] = [(seq, now_ns)]

        _, oldest_ns = events[0]
        if oldest_ns < now_ns - 2 * self._span_ns:
            del events[: bisect_left(events, now_ns - self._span_ns, key=itemgetter(1))]

    def last_below_ns(self, seq: int) -> int:
        """Return the time of the latest event for a sequence below `seq`, or LONG_AGO_NS."""
        index = bisect_left(self._events, (seq,))
        if not index:
            return LONG_AGO_NS
        _, event_ns = self._events[index - 1]
        return event_ns


class SubscriberBuffer:
    """What the server knows about one subscriber's progress through its deliveries."""

    __slots__ = ("_ack_wait_ns", "_acks", "_highest_acked", "_pending", "_received_below")

    def __init__(self, ack_wait_ns: int) -> None:
        self._ack_wait_ns = ack_wait_ns
        self._highest_acked = self._received_below = 0
        self._acks = RecentEvents(ack_wait_ns, ack_wait_ns // ACK_PERIODS)
        self._pending = RecentEvents(ack_wait_ns, 1)
        """The signs that a message was pending: its ack wait expired or was extended, or it was redelivered.

        An expiry counts even if an ack has restarted the ack wait. A message in flight has one such event per ack
        wait, so the events show without a search whether an older message was pending during a whole ack wait.
        """

    def note_acked(self, seqs: list[int], now_ns: int) -> None:
        self._highest_acked = max(self._highest_acked, *seqs)
        self._acks.note(min(seqs), now_ns)

    def note_working(self, seq: int, history: DeliveryHistory, now_ns: int) -> None:
        """Note a job in progress. Later deliveries wait behind it, unless an ack shows that they run beside it."""
        if self._highest_acked < history.followed_by:
            self._acks.note(seq, now_ns)  # like an ack, this restarts the ack wait of the later deliveries
        else:
            self._pending.note(seq, now_ns)

    def note_expired(self, seq: int, now_ns: int) -> None:
        self._pending.note(seq, now_ns)

    def note_redelivered(self, seq: int, new_below: int, now_ns: int) -> int:
        """Record a redelivery, and return the lowest sequence above all that the subscriber has received.

        `new_below` is above all the messages that it was sent as new ones.
        """
        self._pending.note(seq, now_ns)
        self._received_below = max(self._received_below, new_below, seq + 1, self._highest_acked + 1)
        return self._received_below

    def restarted_until_ns(self, history: DeliveryHistory) -> int:
        """Return when the message's ack wait ends if an ack has restarted it, and otherwise LONG_AGO_NS.

        The ack of a message that may be ahead of it in the buffer restarts it, since it may still await its turn.
        """
        acked_ns = self._acks.last_below_ns(history.followed_by)
        return acked_ns + self._ack_wait_ns if acked_ns > history.sent_ns else LONG_AGO_NS

    def is_attempt(self, seq: int, history: DeliveryHistory, now_ns: int, may_hold_older: Callable[[], bool]) -> bool:
        """Return whether a later message is acknowledged, or this one was the oldest for its whole ack wait.

        A short backoff ends an ack wait early, perhaps before an older message's next expiry. The events of a whole ack
        wait therefore count, and `may_hold_older` searches for an older message that has had none.
        """
        if 0 < history.passed_from <= self._highest_acked:
            return True

        began_ns = max(history.sent_ns, self._acks.last_below_ns(history.followed_by))
        since_ns = min(began_ns, now_ns + SLACK_NS - self._ack_wait_ns)
        return self._pending.last_below_ns(seq) <= since_ns and not may_hold_older()
