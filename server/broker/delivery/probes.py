"""Probes clients to find out whether their subscribers are reachable (B450 to B452).

A probe is an extra heartbeat that never closes a client. One is sent when a subscriber has pending messages and has
shown no sign of life for QUIET_NS after a delivery, or when its dispatcher requests one. Probes are repeated until one
is answered. Clients answer in order, so an answer that skips a probe shows that the connection was interrupted, whereas
a client that was only busy answers all of them.

Probes also pace delivery (B465). A probe travels behind the deliveries, so its answer confirms that they have arrived,
even if the application acknowledges none. A client with too many unconfirmed bytes is *congested*, and is sent nothing.
"""

import secrets
from collections import OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, Protocol

from server.broker.delivery.alarms import Alarm, Alarms
from server.broker.delivery.subscriber import LONG_AGO_NS, Contact, Subscriber
from server.broker.heartbeats import Heartbeats
from server.broker.ingest.parser import REQUEST_WORK, IngestParser
from server.broker.shell import Shell
from server.nats.lines import pub_head, pub_head_or_log
from server.protocol.tokens import new_token
from server.runtime.time_slices import clear_in_steps, run_slice
from store.machine.state import Client, Subscription

QUIET_NS: Final = 500_000_000
"""The time after a delivery at which a subscriber that has sent no ack is probed, and the interval between probes."""

TICK_NS: Final = 100_000_000
"""The interval between checks for subscribers that need a probe. No check runs while idle."""

REPEATS_PER_TICK: Final = 200
"""The most unanswered probes resent per timer tick. With over 1000 unreachable clients, each is probed less often."""

ANSWER_COST: Final = 2
"""The work budget that one reply to a probe uses. It is small, so that 10,000 replies do not delay publishes."""

CHECKS_PER_STEP: Final = 128
"""The most subscriptions that one step examines when checking that a client is idle before a trial."""

PROBE, RECEIPT = b"p", b"d"
"""The letters in a reply subject that show whether the reply belongs to a probe or to a delivered message."""


class Dispatchers(Protocol):
    """Passes queries and notifications to a subscriber's dispatcher. `DeliveryRouter` implements it."""

    def is_holding(self, subscriber: Subscriber) -> bool:
        """Return whether the subscriber has pending messages."""

    def in_flight(self, subscriber: Subscriber, now_ns: int) -> int:
        """Return the number of messages that the subscriber may still be processing."""

    def reconsider(self, subscriber: Subscriber) -> None:
        """Decide again whether to deliver to `subscriber`, for example because its client has become unreachable."""


@dataclass(slots=True, kw_only=True)
class Probes:
    """Tracks whether the online subscribers are reachable, and probes their clients."""

    shell: Shell
    parser: IngestParser
    alarms: Alarms
    heartbeats: Heartbeats
    dispatchers: Dispatchers
    timeout_ns: int
    inbox_prefix: str = field(default_factory=lambda: f"_INBOX.{secrets.token_hex(11)}")
    """The prefix of reply subjects. It is random, so that late replies to an earlier leadership are not received."""
    reconnected_ns: int = LONG_AGO_NS
    """The time at which this server last reconnected to NATS. Earlier deliveries may have been lost."""
    subscribers: dict[int, Subscriber] = field(default_factory=dict)
    """All online subscribers by subscription ID."""
    congestions: int = 0
    """How often any client has become congested. A queue group looks for congested members when this changes."""
    _contacts: dict[str, Contact] = field(default_factory=dict)
    _contact_count: int = 0
    _quiet: deque[tuple[int, list[Subscriber]]] = field(default_factory=deque)
    """The subscribers to probe unless they ack, grouped by delivery time as (end of time interval, subscribers)."""
    _unanswered: OrderedDict[int, tuple[Contact, int]] = field(default_factory=OrderedDict)
    """The clients with unanswered probes by `Contact.number`, each with the time of its next probe, earliest first."""
    _notices: deque[Subscriber] = field(default_factory=deque)
    _alarm: Alarm = field(init=False)
    _is_stopped: bool = False

    def __post_init__(self) -> None:
        self._alarm = Alarm(self.alarms, self._tick)

    # ---- subscriptions

    def add(self, record: Subscription, client: Client) -> Subscriber:
        contact = self._contacts.get(client.client_id)
        if contact is None:
            self._contact_count += 1
            contact = self._contacts[client.client_id] = Contact(
                self._contact_count,
                client.client_id,
                client.heartbeat_inbox,
                self.heartbeats.is_failing(client.client_id),
            )
        ack_wait_ns = record.ack_wait_s * 1_000_000_000
        subscriber = Subscriber(record, contact, ack_wait_ns, self.shell.monotonic_ns())
        self.subscribers[record.subscription_id] = contact.subscribers[record.subscription_id] = subscriber
        if not contact.is_reachable:
            self._notify({record.subscription_id: subscriber})
        return subscriber

    def remove(self, subscription_id: int) -> Subscriber:
        subscriber = self.subscribers.pop(subscription_id)
        subscriber.quiet_since_ns = None
        contact = subscriber.contact
        del contact.subscribers[subscription_id]
        contact.waiting.pop(subscription_id, None)
        contact.paced.pop(subscription_id, None)
        self.release(subscriber)
        if not contact.subscribers:
            del self._contacts[contact.client_id]
            self._unanswered.pop(contact.number, None)
        return subscriber

    def frame_head(self, record: Subscription, *, has_receipt: bool) -> bytes:
        """Return the start of the PUB frame for deliveries to a subscription.

        With `has_receipt`, the frame has a reply subject, so that NATS reports deliveries that have no responders.
        """
        reply = self._reply(RECEIPT, record.subscription_id) if has_receipt else b""
        # An imported inbox has not been validated. If it is invalid, the subscriber is treated as unreachable.
        return pub_head_or_log(record.inbox, reply) or pub_head(f"_INBOX.{new_token()}", reply)

    def stop(self) -> None:
        self._is_stopped = True
        self._alarm.end()
        self._notices.clear()

    def discard_state(self) -> Iterator[None]:
        """Free all subscriber records and break their reference cycles, in steps."""
        for subscription_id in tuple(self.subscribers):
            if subscription_id in self.subscribers:
                self.remove(subscription_id)
            yield
        self._quiet.clear()
        yield from clear_in_steps(self._unanswered)

    # ---- calls from dispatchers

    def note_sent(self, subscriber: Subscriber, next_seq: int, size: int, now_ns: int) -> None:
        """Record a delivery of `size` bytes, so that the client gets a probe unless an ack follows.

        `next_seq` is the lowest sequence that the subscription or queue group had never been sent before this delivery.
        """
        contact, subscriber.sent_ns = subscriber.contact, now_ns
        contact.transit_bytes += size
        if 2 * contact.transit_bytes >= contact.transit_limit:
            self._probe(contact)
            if contact.transit_bytes >= contact.transit_limit:
                contact.is_congested, contact.last_receiver = True, subscriber.record.subscription_id
                self.congestions += 1
        if subscriber.quiet_since_ns is None:
            subscriber.quiet_since_ns, subscriber.quiet_from_seq = now_ns, next_seq
            if now_ns < subscriber.quiet_tick_ns:
                return
            if not self._quiet or self._quiet[-1][0] <= now_ns:
                self._quiet.append((now_ns + TICK_NS, []))
                self._alarm.set(now_ns + TICK_NS + QUIET_NS)
            subscriber.quiet_tick_ns, listed = self._quiet[-1]
            listed.append(subscriber)

    def request_probe(self, subscriber: Subscriber) -> None:
        """Send the client a probe unless one is outstanding. The dispatcher is notified of the outcome."""
        subscriber.contact.waiting[subscriber.record.subscription_id] = subscriber
        self._probe(subscriber.contact)

    def drained(self, contact: Contact) -> None:
        """End a congestion, because the client has acknowledged the last message that was sent to it."""
        contact.note_arrived(contact.transit_bytes, self.shell.monotonic_ns())
        self._resume(contact)

    def _resume(self, contact: Contact) -> None:
        """Wake the subscribers that a congestion has held back, least recently served first, so that none starves."""
        if contact.paced and not contact.is_congested:
            paced, contact.paced = contact.paced, {}
            self._notify(dict(enumerate(sorted(paced.values(), key=attrgetter("sent_ns")))))

    def _probe(self, contact: Contact) -> None:
        if not contact.first_unanswered and not self._is_stopped:
            contact.probed_bytes = contact.transit_bytes
            contact.first_unanswered, contact.probed_ns = contact.probes + 1, self.shell.monotonic_ns()
            self._send(contact)

    def reserve(self, subscriber: Subscriber, now_ns: int) -> bool:
        """Pause the client's other subscriptions on channels with `max_deliveries`, for a trial on `subscriber`.

        Return whether the paused subscriptions are known to have no messages in flight.
        """
        contact = subscriber.contact
        if contact.reserved_by is None:
            contact.reserved_by = subscriber
            if len(contact.subscribers) > 1:
                contact.unchecked = list(contact.subscribers.values())
                self._notify(contact.subscribers)
        for _ in range(min(len(contact.unchecked), CHECKS_PER_STEP)):
            other = contact.unchecked[-1]
            if (
                other is not subscriber
                and other.has_limit
                and self.subscribers.get(other.record.subscription_id) is other
            ):
                self.dispatchers.reconsider(other)  # its notification may still be queued
                if self.dispatchers.in_flight(other, now_ns):
                    return False
            contact.unchecked.pop()
        return not contact.unchecked

    def release(self, subscriber: Subscriber) -> None:
        """Resume the client's other subscriptions, if they were paused for a trial on `subscriber`."""
        contact = subscriber.contact
        if contact.reserved_by is subscriber:
            contact.reserved_by, contact.unchecked = None, []
            self._notify(contact.subscribers)

    # ---- answers

    def handle(self, token: bytes, *, is_no_responders: bool) -> None:
        """Process a probe's reply or a "no responders" status, given its subject's last token. Ignore other tokens."""
        self.parser.charge(ANSWER_COST - REQUEST_WORK)
        first, _, second = token[1:].partition(b"-")
        if not first.isdigit() or len(token) > 64:
            return
        if token.startswith(RECEIPT):
            if is_no_responders and (subscriber := self.subscribers.get(int(first))) is not None:
                subscriber.bounced_ns = self.shell.monotonic_ns()
                subscriber.unbounced -= 1
                self.request_probe(subscriber)
                if subscriber.contact.is_absent and not subscriber.unbounced:
                    self._notify({int(first): subscriber})
        elif token.startswith(PROBE) and second.isdigit() and int(first) in self._unanswered:
            contact, _ = self._unanswered[int(first)]
            if int(second) < contact.first_unanswered:
                return
            if not is_no_responders:
                self._answered(contact, has_skipped=int(second) > contact.first_unanswered)
            elif not contact.is_absent:
                contact.is_absent = True
                self._notify(contact.subscribers)

    def _answered(self, contact: Contact, *, has_skipped: bool) -> None:
        has_changed = has_skipped or not contact.is_reachable
        contact.last_seen_ns = self.shell.monotonic_ns()
        if has_skipped:
            contact.returned_ns = contact.last_seen_ns
        contact.is_silent = contact.is_absent = False
        contact.first_unanswered = 0
        del self._unanswered[contact.number]
        self.heartbeats.probe_answered(contact.client_id)
        waiting, contact.waiting = contact.waiting, {}
        contact.note_arrived(contact.probed_bytes, contact.last_seen_ns)
        if 2 * contact.transit_bytes >= contact.transit_limit:
            self._probe(contact)
        self._resume(contact)
        self._notify(contact.subscribers if has_changed else waiting)

    def heartbeat_ended(self, client_id: str, *, is_answered: bool) -> None:
        """Update the client's reachability according to whether it answered a regular heartbeat.

        If a probe is outstanding, an answered heartbeat only causes a new probe. Unlike heartbeats, probes are
        numbered, so the answer shows whether the client missed one, and may have missed deliveries too.
        """
        contact = self._contacts.get(client_id)
        if contact is None or self._is_stopped:
            return
        if is_answered and contact.first_unanswered:
            self._send(contact)
        elif contact.is_silent is is_answered:
            contact.is_silent = not is_answered
            self._notify(contact.subscribers)

    def _notify(self, subscribers: dict[int, Subscriber]) -> None:
        if self._is_stopped:
            return
        if not self._notices and subscribers:
            self.shell.call_soon(self._deliver_notices)
        self._notices += subscribers.values()

    def _deliver_notices(self) -> None:
        if not run_slice(self._notice_steps(), self.shell.monotonic_ns) and self._notices:
            self.shell.call_soon(self._deliver_notices)

    def _notice_steps(self) -> Iterator[None]:
        while self._notices and not self._is_stopped:
            subscriber = self._notices.popleft()
            contact = subscriber.contact
            if self.subscribers.get(subscriber.record.subscription_id) is subscriber:
                self.dispatchers.reconsider(subscriber)
                if not contact.is_reachable and self.dispatchers.is_holding(subscriber):
                    self.request_probe(subscriber)  # redelivery resumes with the first answer
                elif subscriber.quiet_since_ns is not None and subscriber.quiet_since_ns <= contact.last_seen_ns:
                    subscriber.quiet_since_ns = None
            yield

    # ---- timer

    def _tick(self) -> None:
        if not run_slice(self._tick_steps(), self.shell.monotonic_ns):
            self._alarm.set(self.shell.monotonic_ns() + 1)
        if self._quiet:
            self._alarm.set(self._quiet[0][0] + QUIET_NS)
        if self._unanswered:
            _, again_ns = next(iter(self._unanswered.values()))
            self._alarm.set(max(again_ns, self.shell.monotonic_ns() + TICK_NS))

    def _tick_steps(self) -> Iterator[None]:
        now_ns = self.shell.monotonic_ns()
        quiet_ns = now_ns - QUIET_NS
        while self._quiet and self._quiet[0][0] <= quiet_ns:
            subscribers = self._quiet[0][1]
            while subscribers:
                subscriber = subscribers.pop()
                if subscriber.quiet_since_ns is not None and subscriber.quiet_since_ns <= quiet_ns:
                    if self.dispatchers.is_holding(subscriber):
                        self.request_probe(subscriber)
                    else:
                        subscriber.quiet_since_ns = None
                yield
            self._quiet.popleft()
        for _ in range(min(len(self._unanswered), REPEATS_PER_TICK)):
            contact, again_ns = next(iter(self._unanswered.values()))
            if again_ns > now_ns:
                return
            self._send(contact)
            if contact.is_reachable and now_ns >= max(contact.probed_ns, self.shell.resumed_ns) + self.timeout_ns:
                contact.is_silent = True
                self._notify(contact.subscribers)
            yield

    def _send(self, contact: Contact) -> None:
        now_ns = self.shell.monotonic_ns()
        if self.shell.is_connected():
            contact.probes += 1
            self.shell.output.send(
                contact.heartbeat_inbox, b"", self._reply(PROBE, contact.number) + b"-%d" % contact.probes
            )
        else:
            contact.probed_ns = now_ns + QUIET_NS  # the client cannot answer before the next attempt
        self._unanswered[contact.number] = (contact, now_ns + QUIET_NS)
        self._unanswered.move_to_end(contact.number)
        self._alarm.set(now_ns + QUIET_NS)

    def _reply(self, kind: bytes, number: int) -> bytes:
        return b"%b.%b%d" % (self.inbox_prefix.encode(), kind, number)
