"""The leader's records of whether online subscriptions and their clients are reachable. Pure.

A *probe* is an extra heartbeat, whose answer also confirms that earlier deliveries have arrived. `Probes` maintains
these records. The router counts the acks and sets the first `new_below`, and `ActiveRole` notes changes of the role.
All times are on the monotonic clock.
"""

from dataclasses import dataclass, field
from typing import Final, Protocol

from store.machine.state import Subscription

LONG_AGO_NS: Final = -(2**62)


class SubscriberDispatcher(Protocol):
    """The methods of `Dispatcher` that concern a single subscriber."""

    def held(self, subscriber: Subscriber) -> int:
        """Return the number of the subscriber's pending messages."""

    def in_flight(self, subscriber: Subscriber, now_ns: int) -> int:
        """Return how many messages of a channel with `max_deliveries` the subscriber may still be processing."""

    def reconsider(self, subscriber: Subscriber) -> None:
        """Decide again whether to deliver to the subscriber, for example because its client is failing."""


@dataclass(slots=True, eq=False)
class ClientContact:
    """One client that has online subscriptions."""

    number: int
    """The number that identifies the client in the reply subjects of probes. A leadership never reuses one."""
    client_id: str
    heartbeat_inbox: str
    limit_bytes: int
    """The most bytes that may be in transit to the client, or 0 if it is not paced (B465)."""
    subscribers: dict[int, Subscriber] = field(default_factory=dict)
    failed_ns: int | None = None
    """The time since which the client is *failing*: it missed a probe or heartbeat, and has shown no sign of life."""
    answered_ns: int = LONG_AGO_NS
    """The time at which the client last answered a probe."""
    read_until_ns: int = LONG_AGO_NS
    """The time at which that probe was sent. The client has read all earlier deliveries, unless they were lost."""
    returned_ns: int = LONG_AGO_NS
    """The time of the client's first sign of life after its last outage. Earlier deliveries may have been lost."""
    probes: int = 0
    """The serial number of the latest probe."""
    answers: int = 0
    """The number of probes that the client has answered."""
    probe: Probe | None = None
    """The outstanding probe, if any."""
    transit_bytes: int = 0
    """The size of the deliveries that are not known to have reached the client."""
    counted_bytes: int = 0
    """The part of `transit_bytes` that is included in the total of all backlogs (B486)."""
    backlog_since_ns: int | None = None
    """The time since which `transit_bytes` has been a backlog, or None if it is not."""
    congested_by: int = 0
    """The ID of the subscription whose delivery made `transit_bytes` reach the limit, or 0. Deliveries then wait."""
    confirmed_ns: int = LONG_AGO_NS
    """The time at which `transit_bytes` last fell."""
    waiting: dict[int, Subscriber] = field(default_factory=dict)
    """The subscribers to reconsider when the outstanding probe is answered or a congestion ends, by subscription ID."""


@dataclass(slots=True)
class Probe:
    """A probe that is repeated until it is answered."""

    contact: ClientContact
    serial: int
    """The serial number of the first copy. An answer to a later copy shows that the first was lost."""
    sent_ns: int
    confirms_bytes: int
    """The part of the client's `transit_bytes` that was sent before the first copy."""
    waiting_since_ns: int
    """The start of the timeout, which the client's acks restart."""
    repeat_ns: int = 0
    """The time at which the next copy is sent."""
    is_lost: bool = False
    """Whether NATS has reported no responders for a copy, or the client has skipped one."""


@dataclass(slots=True, eq=False)
class Subscriber:
    """One online subscription, either plain or a queue member."""

    record: Subscription
    contact: ClientContact
    dispatcher: SubscriberDispatcher
    ack_wait_ns: int
    subscribed_ns: int
    """The time of the subscribe request, if that was during this leadership."""
    active_ns: int
    """The time of the subscriber's latest ack, message request or subscribe request."""
    sent_ns: int
    """The time of the latest delivery."""
    acks: int = 0
    """The number of acks so far, including those of messages that were not pending."""
    last_acked: int = 0
    """The sequence in the latest ack, which shows how far the subscriber is in its buffer."""
    new_below: int = 0
    """A sequence above all the new messages that the subscriber was sent, by this leader or an earlier one."""
    unacked_since_ns: int | None = None
    """The time of the first delivery since `active_ns`, or None if there was none."""
    quiet_since_ns: int | None = None
    """The time of the first delivery since the subscriber was last active or probed, or None if there was none."""
    quiet_tick_ns: int = LONG_AGO_NS
    """Deliveries before this time need not schedule a check for missing acks, as an earlier delivery's covers them."""
    frame_head: bytes = b""
    """The start of the PUB frame of each delivery, with the inbox and any reply subject."""
    receipts: Receipts | None = None
    """None unless deliveries carry a reply subject, on which NATS reports those that have no responders (B451)."""
    bounced_ns: int = LONG_AGO_NS
    """The time at which NATS last reported no responders for a delivery."""
    demoted_ns: int = LONG_AGO_NS
    """The time at which this queue member last lost the active role for not responding (B482)."""

    @property
    def is_absent(self) -> bool:
        """Whether the client is failing, and a delivery has bounced since the subscriber's last sign of life."""
        contact = self.contact
        receipts = self.receipts
        if contact.failed_ns is None or receipts is None:
            return False
        return receipts.has_bounced and receipts.answers == contact.answers

    @property
    def busy_until_ns(self) -> int:
        """The time until which the subscriber may be busy: one ack wait after its latest delivery or ack."""
        return max(self.sent_ns, self.active_ns) + self.ack_wait_ns

    @property
    def last_seen_ns(self) -> int:
        """The time of the subscriber's latest sign of life."""
        return max(self.active_ns, self.contact.answered_ns)

    def has_outlived(self, sent_ns: int, due_ns: int) -> bool:
        """Return whether the subscriber was alive at `due_ns`, and had read a delivery that was sent at `sent_ns`.

        A single-threaded client may still be busy with another subscription when it answers an older probe.
        """
        if self.active_ns >= due_ns:
            return True
        return self.contact.answered_ns >= due_ns and self.contact.read_until_ns >= sent_ns


@dataclass(slots=True)
class Receipts:
    """The deliveries with a reply subject since a subscriber's last sign of life."""

    answers: int
    """`ClientContact.answers` when the record began. Another answer makes it outdated."""
    seqs: set[int] = field(default_factory=set)
    unbounced: int = 0
    """The number of deliveries for which NATS has not reported no responders. If it is 0, none has arrived."""
    has_bounced: bool = False
