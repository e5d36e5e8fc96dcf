"""Probes clients to find out whether their subscribers are reachable (B450 to B452), and what has reached them (B465).

A probe is an extra heartbeat that never closes a client. One is sent when a subscriber has pending messages and has
shown no sign of life for QUIET_NS after a delivery, when many bytes are in transit, or when a dispatcher requests one.
A probe travels behind the deliveries and clients answer in order, so its answer confirms that they have arrived. An
answer that skips a probe shows that the connection was interrupted, whereas a client that was only busy answers all.

A client is *failing* from a missed probe or heartbeat until its next sign of life. A delivery *bounces* if NATS reports
no responders for it, which makes the subscriber of a failing client *absent*. A *paced* client has a limit on its bytes
in transit. A client that has reached that limit, or its share of scarce memory, is *congested* and is sent nothing.
"""

import logging
import secrets
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final

from server.broker.delivery.alarms import Alarm, Alarms
from server.broker.delivery.clients import pacing
from server.broker.delivery.clients.memory_share import MemoryShare
from server.broker.delivery.clients.subscriber import (
    LONG_AGO_NS,
    ClientContact,
    Probe,
    Receipts,
    Subscriber,
    SubscriberDispatcher,
)
from server.broker.heartbeats import Heartbeats
from server.broker.ingest.parser import REQUEST_WORK, IngestParser
from server.broker.shell import Shell
from server.nats.lines import inbox_head, pub_head
from server.protocol.tokens import new_token
from server.runtime.time_slices import run_slice
from store.machine.state import Client, Subscription

logger = logging.getLogger(__name__)

QUIET_NS: Final = 500_000_000
"""The time after a delivery at which a subscriber that has sent no ack is probed, and the interval between probes."""

TICK_NS: Final = 100_000_000
"""The interval between checks for subscribers that need a probe. No check runs while idle."""

REPEATS_PER_TICK: Final = 200
"""The most unanswered probes resent per timer tick. With over 1000 unreachable clients, each is probed less often."""

ANSWER_COST: Final = 2
"""The work budget that one reply to a probe uses. It is small, so that 10,000 replies do not delay publishes."""

PROBE, RECEIPT = b"p", b"d"
"""The letters in a reply subject that show whether the reply belongs to a probe or to a delivered message."""


@dataclass(slots=True, kw_only=True)
class Probes:
    """Owns the records of the online subscribers and their clients, and probes the clients."""

    shell: Shell
    parser: IngestParser
    alarms: Alarms
    heartbeats: Heartbeats
    timeout_ns: int
    pacing: str
    """Which clients are paced: all ("always"), none ("never"), or those that NATS may have dropped ("auto")."""
    share: MemoryShare
    inbox_prefix: str = field(default_factory=lambda: f"_INBOX.{secrets.token_hex(11)}")
    """The prefix of reply subjects. It is random, so that late replies to an earlier leadership are not received."""
    reconnected_ns: int = LONG_AGO_NS
    """The time at which this server last reconnected to NATS. Earlier deliveries may have been lost."""
    subscribers: dict[int, Subscriber] = field(default_factory=dict)
    """All online subscribers by subscription ID."""
    congestions: int = 0
    """How often any client has become congested. A queue group looks for congested members when this changes."""
    _probed_bytes: int = 0
    """The bytes in transit from which a client is probed, even if it is not paced."""
    _step_bytes: int = 0
    """The most bytes that a subscriber has been sent at once."""
    _contacts: dict[str, ClientContact] = field(default_factory=dict)
    _contact_count: int = 0
    _dropped: dict[str, None] = field(default_factory=dict)
    """The IDs of the paced clients whose session ended with deliveries in transit, oldest first."""
    _quiet: deque[tuple[int, list[Subscriber]]] = field(default_factory=deque)
    """The subscribers to probe unless they ack, grouped by delivery time as (end of time interval, subscribers)."""
    _unanswered: OrderedDict[int, Probe] = field(default_factory=OrderedDict)
    """The outstanding probes by `ClientContact.number`, in the order in which they are repeated."""
    _notices: deque[Subscriber] = field(default_factory=deque)
    """The subscribers that their dispatchers have yet to reconsider."""
    _alarm: Alarm = field(init=False)
    _is_stopped: bool = False

    def __post_init__(self) -> None:
        self._alarm = Alarm(self.alarms, self._tick)
        self._probed_bytes = pacing.EVIDENCE_BYTES

    # ---- subscriptions

    def add(
        self, record: Subscription, client: Client, dispatcher: SubscriberDispatcher, *, is_new: bool
    ) -> Subscriber:
        """Start tracking a subscription. Unless it `is_new`, an earlier leader may have just sent it messages."""
        contact = self._contacts.get(client.client_id)
        now_ns = self.shell.monotonic_ns()
        if contact is None:
            self._contact_count += 1
            is_paced = self.pacing == "always" or client.client_id in self._dropped
            self._dropped.pop(client.client_id, None)
            limit_bytes = pacing.LIMIT_MIN_BYTES if is_paced else 0
            contact = ClientContact(self._contact_count, client.client_id, client.heartbeat_inbox, limit_bytes)
            contact.failed_ns = now_ns if self.heartbeats.is_failing(client.client_id) else None
            self._contacts[client.client_id] = contact

        subscribed_ns = now_ns if is_new else LONG_AGO_NS
        sent_ns = LONG_AGO_NS if is_new else now_ns
        ack_wait_ns = record.ack_wait_s * 1_000_000_000
        subscriber = Subscriber(
            record, contact, dispatcher, ack_wait_ns, subscribed_ns, active_ns=subscribed_ns, sent_ns=sent_ns
        )
        self.subscribers[record.subscription_id] = subscriber
        contact.subscribers[record.subscription_id] = subscriber
        if contact.failed_ns is not None:
            self.notify([subscriber])
        return subscriber

    def remove(self, subscriber: Subscriber) -> None:
        """Stop tracking a subscription, and its client if that has no other."""
        subscription_id = subscriber.record.subscription_id
        contact = subscriber.contact
        subscriber.quiet_since_ns = None  # cancels a probe that is queued because it was quiet
        del self.subscribers[subscription_id]
        del contact.subscribers[subscription_id]
        contact.waiting.pop(subscription_id, None)
        if contact.subscribers:
            return

        del self._contacts[contact.client_id]
        self.share.count_backlog(contact, 0, self.shell.monotonic_ns())
        unanswered = self._unanswered.pop(contact.number, None)
        if unanswered is not None and contact.limit_bytes:
            # The client was paced (its bytes in transit were limited), so its next session is paced too (B465).
            self._dropped[contact.client_id] = None
            if len(self._dropped) > pacing.DROPPED_MAX:
                del self._dropped[next(iter(self._dropped))]
        contact.probe = None

    def address(self, subscriber: Subscriber, *, needs_receipts: bool) -> None:
        """Set the start of the subscriber's PUB frames.

        With `needs_receipts`, or if the client is failing, they have a reply subject on which NATS reports bounces.
        """
        needs_receipts |= subscriber.contact.failed_ns is not None
        has_receipts = subscriber.receipts is not None
        if not subscriber.frame_head or needs_receipts != has_receipts:
            inbox = subscriber.record.inbox
            reply = self._reply(RECEIPT, subscriber.record.subscription_id) if needs_receipts else b""
            # A stored inbox may be invalid or reserved. The subscriber is then treated as unreachable.
            subscriber.frame_head = inbox_head(inbox, reply) or pub_head(f"_INBOX.{new_token()}", reply)
            subscriber.receipts = Receipts(subscriber.contact.answers) if needs_receipts else None

    def note_reconnected(self) -> None:
        self.reconnected_ns = self.shell.monotonic_ns()

    def stop(self) -> None:
        self._is_stopped = True
        self._alarm.end()
        self._notices.clear()

    def discard_state(self) -> Iterator[None]:
        """Free all subscriber records and break their reference cycles, in steps."""
        for subscriber in tuple(self.subscribers.values()):
            if subscriber.record.subscription_id in self.subscribers:
                self.remove(subscriber)
            yield
        self._quiet.clear()

    # ---- deliveries and acks

    def note_sent(
        self, subscribers: Iterable[Subscriber], seqs: Sequence[int], size: int, now_ns: int, *, is_new: bool
    ) -> None:
        """Record that each subscriber was sent the ascending `seqs`, so that it gets a probe unless an ack follows.

        For a subscriber without `receipts`, `seqs` may include messages that went to other queue members.
        """
        stop = seqs[-1] + 1
        if size > self._step_bytes:  # noqa: PLR1730  saves a call on the hot path
            self._step_bytes = size

        for subscriber in subscribers:
            contact = subscriber.contact
            subscriber.sent_ns = now_ns
            if is_new:
                subscriber.new_below = stop

            if (receipts := subscriber.receipts) is not None:
                if receipts.answers != contact.answers:  # the client has answered a probe since the record began
                    receipts = subscriber.receipts = Receipts(contact.answers)
                receipts.seqs.update(seqs)
                receipts.unbounced += len(seqs)

            contact.transit_bytes += size
            if contact.limit_bytes or contact.transit_bytes >= self._probed_bytes:
                self._check_transit(contact, subscriber.record.subscription_id, now_ns)

            if subscriber.quiet_since_ns is None:
                subscriber.quiet_since_ns = now_ns
                if subscriber.unacked_since_ns is None:
                    subscriber.unacked_since_ns = now_ns
                if now_ns >= subscriber.quiet_tick_ns:
                    self._schedule_quiet_check(subscriber, now_ns)

    def _schedule_quiet_check(self, subscriber: Subscriber, now_ns: int) -> None:
        """Check after QUIET_NS whether the subscriber has acked. Deliveries within TICK_NS share one check."""
        if not self._quiet or self._quiet[-1][0] <= now_ns:
            self._quiet.append((now_ns + TICK_NS, []))
            self._alarm.set(now_ns + TICK_NS + QUIET_NS)
        tick_end_ns, listed = self._quiet[-1]
        subscriber.quiet_tick_ns = tick_end_ns
        listed.append(subscriber)

    def note_active(self, subscriber: Subscriber, now_ns: int) -> None:
        """Record an ack or a message request, which is a sign of life of the subscriber and its client (B450)."""
        contact = subscriber.contact
        subscriber.active_ns = now_ns
        subscriber.quiet_since_ns = subscriber.unacked_since_ns = None
        if subscriber.receipts is not None:
            subscriber.receipts = Receipts(contact.answers)

        if contact.probe is not None:
            contact.probe.waiting_since_ns = now_ns
            # Once the subscription that congested the client has acked everything, all bytes count as arrived.
            if contact.congested_by == subscriber.record.subscription_id and not subscriber.dispatcher.held(subscriber):
                self._confirm(contact, contact.transit_bytes, now_ns)

        if contact.failed_ns is not None:
            contact.returned_ns = now_ns
            self._revive(contact)

    def take_undelivered(self, subscriber: Subscriber) -> list[int]:
        """Return the sequences that an absent subscriber is known to have missed, once and in order (B452)."""
        receipts = subscriber.receipts
        if receipts is None or receipts.unbounced or not subscriber.is_absent:
            return []
        subscriber.receipts = Receipts(receipts.answers, has_bounced=True)
        return sorted(receipts.seqs)

    def has_arrived(self, subscriber: Subscriber, sent_ns: int, precision_ns: int) -> bool:
        """Return whether no outage or bounce is known since a delivery, whose time may be `precision_ns` too late."""
        restored_ns = max(subscriber.contact.returned_ns, self.reconnected_ns)
        return sent_ns >= restored_ns and sent_ns - precision_ns > subscriber.bounced_ns

    # ---- probes

    def request_probe(self, subscriber: Subscriber) -> None:
        """Send the client a probe unless one is outstanding. The dispatcher is notified of the outcome."""
        subscriber.contact.waiting[subscriber.record.subscription_id] = subscriber
        self._probe(subscriber.contact)

    def _probe(self, contact: ClientContact) -> None:
        if contact.probe is None and not self._is_stopped:
            now_ns = self.shell.monotonic_ns()
            contact.probe = Probe(contact, contact.probes + 1, now_ns, contact.transit_bytes, now_ns)
            self._send(contact.probe)

    def _check_transit(self, contact: ClientContact, last_receiver: int, now_ns: int) -> None:
        """Act on a change of the bytes in transit: count the backlog, probe the client, and update its congestion.

        `last_receiver` is the subscription ID that becomes `congested_by` if the bytes have reached a limit.
        """
        self.share.count_backlog(contact, max(contact.transit_bytes - pacing.EVIDENCE_BYTES, 0), now_ns)
        if contact.transit_bytes < pacing.EVIDENCE_BYTES:
            contact.backlog_since_ns = None
        elif contact.backlog_since_ns is None:
            contact.backlog_since_ns = now_ns

        # A paced client is probed at half of its limit.
        is_over_share = 0 < self.share.limit_bytes <= contact.transit_bytes
        is_large = contact.transit_bytes >= (contact.limit_bytes // 2 or self._probed_bytes)
        if (is_large or is_over_share) and self.pacing != "never":
            self._probe(contact)

        is_over_limit = 0 < contact.limit_bytes <= contact.transit_bytes
        contact.congested_by = last_receiver if is_over_share or is_over_limit else 0
        if contact.congested_by:
            self.congestions += 1
            if is_over_share:
                self.share.warn_of_holding_back(contact, now_ns)

    def check_memory(self) -> None:
        """Measure the memory, and set each client's share. A client that exceeds it waits after its next delivery."""
        if self.pacing == "never":
            return

        before = self.share.limit_bytes
        # Only the clients that have yet to answer a probe can have a backlog.
        self.share.measure(len(self._unanswered), self._step_bytes)
        self._probed_bytes = pacing.LIMIT_MIN_BYTES // 2 if self.share.limit_bytes else pacing.EVIDENCE_BYTES
        if before and not self.share.limit_bytes:
            self.shell.schedule_in_slices(self._release_steps())

    def _release_steps(self) -> Iterator[None]:
        """Resume delivery to the clients that only their share of memory held back, one client per step."""
        for probe in tuple(self._unanswered.values()):
            if probe.contact.congested_by and probe.contact.probe is not None:
                self._wake_unless_congested(probe.contact, self.shell.monotonic_ns())
            yield

    def _lost(self, probe: Probe) -> None:
        """Note that a copy of a probe did not arrive. Pace the client if NATS may have dropped it for its backlog."""
        contact = probe.contact
        now_ns = self.shell.monotonic_ns()
        if probe.is_lost:
            return
        probe.is_lost = True

        # If this server has reconnected since the backlog began, its own outage can explain the loss.
        since_ns = contact.backlog_since_ns
        if since_ns is None or since_ns < self.reconnected_ns or self.pacing != "auto":
            return
        if pacing.is_drop(contact.transit_bytes, now_ns - since_ns) and not contact.limit_bytes:
            logger.info(
                "[Client:%s] Pacing deliveries, because the connection was interrupted with %d bytes in transit",
                contact.client_id, contact.transit_bytes,
            )  # fmt: skip
            contact.limit_bytes = pacing.LIMIT_MIN_BYTES
            self._check_transit(contact, next(iter(contact.subscribers)), now_ns)

    def _confirm(self, contact: ClientContact, size: int, now_ns: int) -> None:
        """Record that `size` bytes are no longer in transit, and wake the waiting subscribers unless too many are."""
        if contact.limit_bytes:
            contact.limit_bytes = pacing.next_limit(contact.limit_bytes, size, now_ns - contact.confirmed_ns)
        contact.transit_bytes -= size
        contact.confirmed_ns = now_ns
        if contact.probe is not None:
            contact.probe.confirms_bytes = 0
        self._wake_unless_congested(contact, now_ns)

    def _wake_unless_congested(self, contact: ClientContact, now_ns: int) -> None:
        self._check_transit(contact, contact.congested_by, now_ns)
        if not contact.congested_by:
            # The subscriber that was served longest ago goes first, so that none starves.
            waiting = sorted(contact.waiting.values(), key=attrgetter("sent_ns"))
            contact.waiting = {}
            self.notify(waiting)

    def handle(self, token: bytes, *, is_no_responders: bool) -> None:
        """Process a probe's reply or a "no responders" status, given its subject's last token. Ignore other tokens."""
        self.parser.charge(ANSWER_COST - REQUEST_WORK)

        # The token is "d<subscription ID>" for a delivery, and "p<client number>-<serial>" for a probe.
        number, _, serial = token[1:].partition(b"-")
        if not number.isdigit() or len(token) > 64:
            return

        if token.startswith(RECEIPT):
            if is_no_responders and (subscriber := self.subscribers.get(int(number))) is not None:
                self._bounced(subscriber)
        elif token.startswith(PROBE) and serial.isdigit():
            probe = self._unanswered.get(int(number))
            if probe is None or int(serial) < probe.serial:  # a late reply to an earlier probe
                return
            if is_no_responders or int(serial) > probe.serial:  # clients answer in order, so a skipped copy was lost
                self._lost(probe)
            if is_no_responders:
                self._fail(probe.contact)
            else:
                self._answered(probe)

    def _bounced(self, subscriber: Subscriber) -> None:
        """Record that NATS has found no responders for a delivery to the subscriber."""
        subscriber.bounced_ns = self.shell.monotonic_ns()
        self.request_probe(subscriber)

        if (receipts := subscriber.receipts) is not None and receipts.unbounced:
            is_first = not receipts.has_bounced
            receipts.has_bounced = True
            receipts.unbounced -= 1
            # The first bounce stops the deliveries (B451), and the last one proves that none has arrived (B452).
            if subscriber.is_absent and (is_first or not receipts.unbounced):
                self.notify([subscriber])

    def _answered(self, probe: Probe) -> None:
        """Record the answer to a probe, which is a sign of life and confirms the deliveries that preceded it."""
        contact = probe.contact
        now_ns = self.shell.monotonic_ns()
        contact.probe = None
        contact.answered_ns = now_ns
        contact.read_until_ns = probe.sent_ns
        contact.answers += 1
        del self._unanswered[contact.number]

        if probe.is_lost:
            contact.returned_ns = now_ns
            contact.confirmed_ns = LONG_AGO_NS  # the bytes may be lost, so they say nothing about the rate
        if probe.is_lost or contact.failed_ns is not None:
            self._revive(contact)
        self.heartbeats.note_alive(contact.client_id)

        confirmed_bytes = contact.transit_bytes if probe.is_lost else probe.confirms_bytes
        self._confirm(contact, confirmed_bytes, now_ns)

    def _fail(self, contact: ClientContact) -> None:
        if contact.failed_ns is None:
            contact.failed_ns = self.shell.monotonic_ns()
            self.notify(contact.subscribers.values())

    def _revive(self, contact: ClientContact) -> None:
        contact.failed_ns = None
        self.heartbeats.note_alive(contact.client_id)
        self.notify(contact.subscribers.values())

    def heartbeat_ended(self, client_id: str, *, is_answered: bool) -> None:
        """Update the client's reachability according to whether it answered a regular heartbeat.

        If a probe is outstanding, an answered heartbeat only repeats the probe. Unlike heartbeats, probes are numbered,
        so the answer shows whether the client missed one, and may have missed deliveries too.
        """
        contact = self._contacts.get(client_id)
        if contact is None or self._is_stopped:
            return
        if not is_answered:
            self._fail(contact)
        elif contact.probe is not None:
            self._send(contact.probe)
        elif contact.failed_ns is not None:
            self._revive(contact)

    def notify(self, subscribers: Iterable[Subscriber]) -> None:
        """Have the dispatchers reconsider these subscribers, in time slices."""
        if not self._is_stopped:
            was_empty = not self._notices
            self._notices += subscribers
            if was_empty and self._notices:
                self.shell.call_soon(self._deliver_notices)

    def _deliver_notices(self) -> None:
        if not run_slice(self._notice_steps(), self.shell.monotonic_ns) and self._notices:
            self.shell.call_soon(self._deliver_notices)

    def _notice_steps(self) -> Iterator[None]:
        while self._notices and not self._is_stopped:
            subscriber = self._notices.popleft()
            contact = subscriber.contact
            if self.subscribers.get(subscriber.record.subscription_id) is subscriber:
                if contact.failed_ns is not None and subscriber.dispatcher.held(subscriber):
                    self._probe(contact)  # redelivery resumes with the first answer
                subscriber.dispatcher.reconsider(subscriber)
            yield

    # ---- timer

    def _tick(self) -> None:
        """Send the probes that are due for one time slice, and set the alarm for the earliest remaining work."""
        if self.share.limit_bytes:  # a congested client has an unanswered probe, so the ticks continue for it
            self.check_memory()

        if not run_slice(self._tick_steps(), self.shell.monotonic_ns):
            self._alarm.set(self.shell.monotonic_ns() + 1)
        if self._quiet:
            self._alarm.set(self._quiet[0][0] + QUIET_NS)
        if self._unanswered:
            next_probe = next(iter(self._unanswered.values()))
            self._alarm.set(max(next_probe.repeat_ns, self.shell.monotonic_ns() + TICK_NS))

    def _skip_acked(self) -> Iterator[None]:
        """Drop the next checks whose subscribers have all acked, so that the timer does not fire for them."""
        while len(self._quiet) > 1:  # the last interval may still cover further deliveries
            end_ns, subscribers = self._quiet[0]
            while subscribers:
                since_ns = subscribers[-1].quiet_since_ns
                if since_ns is not None and since_ns < end_ns:  # a later delivery has a later check
                    return
                subscribers.pop()
                yield
            self._quiet.popleft()

    def _tick_steps(self) -> Iterator[None]:
        now_ns = self.shell.monotonic_ns()

        # Probe the subscribers that hold messages, and have not acked within QUIET_NS of a delivery.
        quiet_ns = now_ns - QUIET_NS
        while self._quiet and self._quiet[0][0] <= quiet_ns:
            _, subscribers = self._quiet[0]
            while subscribers:
                subscriber = subscribers.pop()
                if subscriber.quiet_since_ns is not None and subscriber.quiet_since_ns <= quiet_ns:
                    subscriber.quiet_since_ns = None
                    if subscriber.dispatcher.held(subscriber):
                        self._probe(subscriber.contact)
                yield
            self._quiet.popleft()

        yield from self._skip_acked()

        # Repeat the unanswered probes, and mark the clients whose timeout has passed as failing.
        for _ in range(min(len(self._unanswered), REPEATS_PER_TICK)):
            probe = next(iter(self._unanswered.values()))
            if probe.repeat_ns > now_ns:
                return
            self._send(probe)
            if now_ns >= max(probe.waiting_since_ns, self.shell.resumed_ns) + self.timeout_ns:
                self._fail(probe.contact)
            yield

    def _send(self, probe: Probe) -> None:
        """Send a copy of the probe with a new serial number, and schedule the next copy."""
        contact = probe.contact
        probe.repeat_ns = self.shell.monotonic_ns() + QUIET_NS
        if self.shell.is_connected():
            contact.probes += 1
            reply = self._reply(PROBE, contact.number) + b"-%d" % contact.probes
            self.shell.output.send(contact.heartbeat_inbox, b"", reply)
        else:
            probe.waiting_since_ns = probe.repeat_ns  # the client cannot answer before the next attempt

        self._unanswered[contact.number] = probe
        self._unanswered.move_to_end(contact.number)
        self._alarm.set(probe.repeat_ns)

    def _reply(self, kind: bytes, number: int) -> bytes:
        return b"%b.%b%d" % (self.inbox_prefix.encode(), kind, number)
