"""The leader's records of whether online subscriptions and their clients are reachable. Pure.

All times are on the monotonic clock. A subscriber processes deliveries in order from a *buffer* in its client. With
`max_deliveries`, its acks are tracked so that a message still waiting there is not counted as a failed attempt.
"""

from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Final

from store.machine.state import Subscription
from store.memory_budget import scaled

LONG_AGO_NS: Final = -(2**62)

ACK_SLOTS: Final = 16
"""The number of periods per ack wait in a subscriber's ack history, which keeps only one item per period."""

TRANSIT_MIN_BYTES: Final = 1024 * 1024
TRANSIT_MAX_BYTES: Final = scaled(16 * 1024 * 1024, at_least=TRANSIT_MIN_BYTES)
"""The highest limit on the bytes in transit to one client. By default, NATS disconnects a client at 64 MB."""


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
    """The client's subscriber that is chosen for a trial, if any. Meanwhile, the client's other subscriptions on
    channels with `max_deliveries` receive nothing (B455)."""
    unchecked: "list[Subscriber]" = field(default_factory=list)
    """The client's subscribers that may still have messages in flight. A trial begins only once there are none."""

    transit_bytes: int = 0
    """The size of the deliveries that are not known to have reached the client."""
    transit_limit: int = TRANSIT_MIN_BYTES
    is_congested: bool = False
    """Whether deliveries to the client wait, because too many bytes are in transit to it (B465)."""
    paced: "dict[int, Subscriber]" = field(default_factory=dict)
    """The subscribers to wake when the client is no longer congested, by subscription ID."""
    probed_bytes: int = 0
    """The part of `transit_bytes` that was sent before the oldest unanswered probe, and that its answer confirms."""
    last_receiver: int = 0
    """The ID of the subscription whose delivery congested the client."""
    confirmed_ns: int = LONG_AGO_NS

    def note_arrived(self, size: int, now_ns: int) -> None:
        """Record that `size` bytes have arrived, and limit the bytes in transit to one second at the measured rate."""
        per_second = size * 1_000_000_000 // max(now_ns - self.confirmed_ns, 1)
        self.transit_limit = max(min(per_second, 2 * self.transit_limit, TRANSIT_MAX_BYTES), TRANSIT_MIN_BYTES)
        self.transit_bytes -= size
        self.probed_bytes, self.confirmed_ns = 0, now_ns
        self.is_congested &= self.transit_bytes >= self.transit_limit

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
    """The highest sequence that the subscriber has acknowledged while its channel had `max_deliveries`, or 0."""
    recent_acks: tuple[tuple[int, int], ...] = ()
    """The recent ack history, which shows whether the subscriber is still working through its buffer. Each item is
    (lowest sequence acked, time of the last ack) for 1/16 of an ack wait. Both values ascend."""
    stalled_before: int = 0
    """The lowest unsent sequence when the subscriber was last found to have stopped acking. Until it acks that far, its
    buffer may start with redelivered duplicates, so the server does not know which message it is processing."""
    has_limit: bool = False
    bounced_ns: int = LONG_AGO_NS
    """The time at which NATS last reported no responders for a delivery to the subscriber."""
    quiet_since_ns: int | None = None
    """The time of the first delivery since the subscriber's last sign of life, or None if there was none."""
    quiet_from_seq: int = 0
    """The sequence of the first new message sent since the subscriber's last sign of life."""
    quiet_tick_ns: int = LONG_AGO_NS
    """Deliveries before this time need not schedule a check for missing acks, as an earlier delivery's covers them."""
    unbounced: int = 0
    """The number of deliveries to a queue member since its last sign of life for which NATS did not report "no
    responders". If it is 0, the member has missed all of them."""
    trial: int = 0
    """The sequence of the suspect whose trial is running on this subscriber, or 0 (B455)."""
    frame_head: bytes = b""

    def note_acks(self, seqs: list[int], next_seq: int, now_ns: int) -> None:
        """Add `seqs` to the subscriber's ack history. Those from `next_seq` on were never sent, and are ignored."""
        if not (seqs := [seq for seq in seqs if 0 < seq < next_seq]):
            return
        self.highest_acked = max(self.highest_acked, *seqs)
        self.note_working(min(seqs), now_ns)

    def note_working(self, lowest: int, now_ns: int) -> None:
        """Record that the subscriber is working on message `lowest`, so later ones may still be in its buffer."""
        recent, slot_ns = self.recent_acks, self.ack_wait_ns // ACK_SLOTS
        if recent and recent[-1][1] // slot_ns == now_ns // slot_ns:
            lowest = min(lowest, recent[-1][0])
        self.recent_acks = (*recent[: bisect_left(recent, (lowest,))][-ACK_SLOTS:], (lowest, now_ns))

    def acked_below_ns(self, seq: int) -> int:
        """Return when the subscriber last acked a sequence below `seq`. The result may be 1/16 ack wait too high."""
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
