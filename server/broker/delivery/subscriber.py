"""The leader's records of whether online subscriptions and their clients are reachable. Pure.

All times are on the monotonic clock.
"""

from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Final

from store.machine.state import Subscription

LONG_AGO_NS: Final = -(2**62)

ACK_SLOTS: Final = 16
"""The number of periods into which an ack wait is divided. One record of a subscriber's acks is kept per period."""


@dataclass(slots=True, eq=False)
class Contact:
    """Tracks whether one client that has online subscriptions is reachable, and the probes sent to it."""

    number: int
    """The number that identifies the client in the reply subjects of probes. A leadership never reuses one."""
    client_id: str
    heartbeat_inbox: str
    is_silent: bool
    """True if the client's last probe or heartbeat timed out. It may be busy, or cut off without NATS noticing."""
    is_absent: bool = False
    """True if NATS reported no responders on the client's heartbeat inbox. It may be dead, or reconnecting."""
    last_seen_ns: int = LONG_AGO_NS
    """The time at which the client last answered a probe."""
    returned_ns: int = LONG_AGO_NS
    """The time at which the client last answered after an outage. Earlier deliveries may have been lost."""
    probes: int = 0
    """The serial number of the latest probe sent to the client."""
    first_unanswered: int = 0
    """The serial number of the oldest probe sent since the client's last answer, or 0 if there is none."""
    probed_ns: int = 0
    """The time from which the wait for an answer to the client's oldest unanswered probe is measured."""
    subscribers: "dict[int, Subscriber]" = field(default_factory=dict)
    waiting: "dict[int, Subscriber]" = field(default_factory=dict)
    """The subscribers to notify when the client answers a probe, by subscription ID."""

    reserved_by: "Subscriber | None" = None
    """The subscriber in a trial. The client's others on channels with `max_deliveries` receive nothing (B455)."""
    unchecked: "list[Subscriber]" = field(default_factory=list)
    """The client's subscribers that may still have messages in flight. A trial begins only once there are none."""

    @property
    def is_reachable(self) -> bool:
        return not (self.is_silent or self.is_absent)


@dataclass(slots=True, eq=False)
class Subscriber:
    """The delivery and reachability state of one online subscription, either plain or a queue member."""

    record: Subscription
    contact: Contact
    ack_wait_ns: int
    sent_ns: int
    active_ns: int = LONG_AGO_NS
    """The time at which the subscriber last acknowledged a message, or subscribed."""
    subscribed_ns: int = LONG_AGO_NS
    """The time of the subscribe request, if that was during this leadership."""
    highest_acked: int = 0
    """The highest sequence that the subscriber has acknowledged since its attempts have been counted, or 0."""
    recent_acks: tuple[tuple[int, int], ...] = ()
    """For each recent sixteenth of an ack wait, the lowest acked sequence and the time of the last ack. Both ascend."""
    stalled_before: int = 0
    """The next new sequence when the subscriber was last found stalled. Until it acknowledges that one, its buffer may
    start with duplicates, so the server does not know which message it is processing."""
    has_limit: bool = False
    bounced_ns: int = LONG_AGO_NS
    """The time at which NATS last reported no responders for a delivery to the subscriber."""
    quiet_since_ns: int | None = None
    """The time of the first delivery since the subscriber's last sign of life, or None if there was none."""
    quiet_from_seq: int = 0
    """The sequence of the first new message sent since the subscriber's last sign of life."""
    quiet_tick_ns: int = LONG_AGO_NS
    """Until this time the subscriber is already queued for a probe, so that further deliveries need not queue it."""
    unbounced: int = 0
    """The number of deliveries to a queue member since its last sign of life for which NATS did not report "no
    responders". If it is 0, the member has missed all of them."""
    trial: int = 0
    """The sequence of the suspect whose trial is running on this subscriber, or 0 (B455)."""
    frame_head: bytes = b""

    def note_acks(self, seqs: list[int], next_seq: int, now_ns: int) -> None:
        """Record how far the subscriber has got in its buffer. Sequences that were never sent are ignored."""
        if not (seqs := [seq for seq in seqs if 0 < seq < next_seq]):
            return
        self.highest_acked = max(self.highest_acked, *seqs)
        lowest, recent, slot_ns = min(seqs), self.recent_acks, self.ack_wait_ns // ACK_SLOTS
        if recent and recent[-1][1] // slot_ns == now_ns // slot_ns:
            lowest = min(lowest, recent[-1][0])
        self.recent_acks = (*recent[: bisect_left(recent, (lowest,))][-ACK_SLOTS:], (lowest, now_ns))

    def acked_below_ns(self, seq: int) -> int:
        """Return when the subscriber last acked a sequence below `seq`, up to a sixteenth of an ack wait too late."""
        index = bisect_left(self.recent_acks, (seq,))
        return self.recent_acks[index - 1][1] if index else LONG_AGO_NS

    @property
    def must_yield(self) -> bool:
        """Whether deliveries are paused because another subscription of the same client is in a trial."""
        return self.has_limit and self.contact.reserved_by not in (None, self)

    @property
    def busy_until_ns(self) -> int:
        """The time until which the subscriber may be busy: one ack wait after its latest delivery or ack."""
        return max(self.sent_ns, self.active_ns) + self.ack_wait_ns

    @property
    def last_seen_ns(self) -> int:
        """The time of the subscriber's latest sign of life."""
        return max(self.active_ns, self.contact.last_seen_ns)
