"""Plain data of the reference model: channels, subscriptions, deadlines, and the state that a restart may restore."""

from bisect import bisect_left
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from server.protocol.stan_pb2 import MsgProto

if TYPE_CHECKING:
    from tests.model.groups import Group

SLACK_NS: Final = 15_000_000
"""How early or late a redelivery may be (B261)."""

PROGRESS_NS: Final = 20_000_000
"""Deliveries and acks that are older than this survive a crash (B253, B394)."""

TIMESTAMP_STEP_NS: Final = 257
"""The least difference between two timestamps (B203)."""

MAX_AGE_LATE_NS: Final = 120_000_000
"""How late a message may expire or an inactive channel be deleted.

The server checks periodically, and B328 allows a delay of a few milliseconds.
"""

LONG_AGE_NS: Final = 20_000_000_000
LONG_AGE_LATE_NS: Final = MAX_AGE_LATE_NS + 1_000_000_000
"""How late a message may expire with a `max_age` of at least `LONG_AGE_NS` (B497)."""


PROBE_NS: Final = 600_000_000
"""A subscriber that acknowledges nothing after a delivery is probed within this time (B450)."""

PROBE_LATE_NS: Final = 100_000_000
"""How late the server may notice that a probe has timed out."""

REMOVED_NS: Final = 2_000_000_000
"""A delay or backoff ends within this time after a limit has removed its message (B462)."""

WORKING: Final = -1
"""In `Pending.promises`, an `in_progress` request instead of a due time."""

STALL_NS: Final = 1_600_000_000
"""How long a disturbed subscription may be idle beyond the ack wait: one repeated probe and one dead-letter retry."""


class Condition(Enum):
    """The actual state of a client, which the server may not know."""

    UP = auto()
    DEAF = auto()
    """The client receives and acknowledges messages, but ignores heartbeats and probes."""
    SILENT = auto()
    """The client is unreachable, and NATS has not noticed."""
    ABSENT = auto()
    """The client is unreachable, and NATS reports "no responders"."""
    CRASHED = auto()
    """The client's process has exited, and NATS reports "no responders" until a new process connects."""

    @property
    def is_receiving(self) -> bool:
        return self in (Condition.UP, Condition.DEAF)

    @property
    def is_reported(self) -> bool:
        """Whether NATS reports "no responders" for the client."""
        return self in (Condition.ABSENT, Condition.CRASHED)


class DisagreementError(AssertionError):
    """The server violated a rule. The message begins with the rule's number."""


@dataclass(frozen=True)
class Rules:
    """The server options that affect the model. A limit of 0 means unlimited."""

    max_msgs: int = 0
    max_bytes: int = 0
    max_age_ns: int = 0
    max_inactivity_ns: int = 0
    max_subs: int = 0
    message_overhead: int = 0
    heartbeat_ns: int = 0
    heartbeat_timeout_ns: int = 0
    heartbeat_failures: int = 0
    backoff_ns: tuple[int, ...] = ()
    max_deliveries: int = 0
    """The number of deliveries after which a message becomes a dead letter."""
    remove_acked: bool = False
    min_age_ns: int = 0
    refuse_when_full: bool = False
    single_active: bool = False
    keep_for: tuple[str, ...] = ()

    @property
    def is_work_queue(self) -> bool:
        """Whether acknowledged messages may be removed (B470, B475)."""
        return self.remove_acked or self.refuse_when_full

    @property
    def drops_messages(self) -> bool:
        """Whether limits may remove messages that are not acknowledged."""
        has_limit = self.max_msgs or self.max_bytes or self.max_age_ns or self.max_inactivity_ns
        return bool(has_limit) and not self.refuse_when_full

    @property
    def judges_expiry(self) -> bool:
        """Whether an expired ack wait counts as an attempt only if the subscriber was alive and had the message."""
        return bool(self.max_deliveries or self.backoff_ns)

    def backoff(self, count: int) -> int:
        """Return the backoff that may follow the delivery with this redelivery count, or 0 (B275)."""
        return self.backoff_ns[min(count, len(self.backoff_ns)) - 1] if count and self.backoff_ns else 0

    @property
    def has_dead_letters(self) -> bool:
        """Whether the test sets `dead_letters`. The model cannot apply limits to dead letters, so it avoids both."""
        return not self.drops_messages


@dataclass
class Client:
    """A registered client, and what the server knows of it from heartbeats and probes."""

    client_id: str
    heartbeat_due_ns: int
    timeout_ns: int
    heartbeat_sent_ns: int = 0
    """When the outstanding heartbeat was sent, or 0 if there is none."""
    failures: int = 0
    failing_ns: int = 0
    """When a heartbeat first failed or a probe first bounced since its last sign of life, or 0."""
    asked_ns: int = 0
    """When the first probe since its last sign of life was sent, or 0."""
    unanswered: int = 0
    """The number of probes since the client last answered one."""
    probed_ns: int = 0
    """When the client was last sent a probe."""
    revived_ns: int = 0
    """When a sign of life last restarted the timeout of a probe that is still unanswered, or 0."""
    doubted_ns: int = 0
    """The last time at which the client may have been failing."""
    condition: Condition = Condition.UP
    changed_ns: int = 0
    """When `condition` last changed."""

    def is_failing(self, now_ns: int) -> bool:
        """Whether the client has certainly been failing since before `now_ns` (B450)."""
        return 0 < self.failing_ns < now_ns or self.has_missed_probe(now_ns)

    def has_missed_probe(self, now_ns: int) -> bool:
        return 0 < self.asked_ns < now_ns - self.timeout_ns - PROBE_LATE_NS

    def may_be_failing(self, now_ns: int) -> bool:
        begun_ns = (self.heartbeat_sent_ns, self.asked_ns, self.revived_ns if self.unanswered else 0)
        is_late = any(0 < at_ns <= now_ns - self.timeout_ns for at_ns in begun_ns)
        return bool(self.failing_ns) or is_late

    def reachable_since(self, now_ns: int) -> int:
        """Return the time since which the client has certainly not been failing, or `now_ns` if it may be failing."""
        return now_ns if self.may_be_failing(now_ns) else self.doubted_ns

    def responsive_since(self, now_ns: int) -> int:
        """Return the time since which the client has certainly been answering probes, or `now_ns` if it may not be."""
        is_up = self.condition is Condition.UP and not self.unanswered
        return max(self.reachable_since(now_ns), self.changed_ns) if is_up else now_ns

    def is_responsive(self, now_ns: int) -> bool:
        return self.responsive_since(now_ns) < now_ns

    def revive(self, now_ns: int) -> None:
        """Record a sign of life, which also resets the count of failed heartbeats (B342)."""
        self.doubted_ns = self.reachable_since(now_ns)
        self.failing_ns = self.asked_ns = self.failures = 0
        self.revived_ns = now_ns if self.unanswered else 0

    def forget_probes(self, now_ns: int) -> None:
        """Discard the client's probe state, after its last subscription has ended or the server has restarted."""
        self.doubted_ns = self.reachable_since(now_ns)
        self.asked_ns = self.unanswered = self.revived_ns = 0
        self.failing_ns = self.failing_ns if self.failures else 0

    def reconnected(self, now_ns: int) -> None:
        """Record that the server has reconnected. A probe that was lost meanwhile need not count as missed."""
        if self.asked_ns:
            self.revived_ns, self.asked_ns = self.revived_ns or self.asked_ns, now_ns

    def heartbeat_ended(self, next_ns: int) -> None:
        """Record the end of a heartbeat, answered or not. The next one is due at `next_ns`."""
        self.heartbeat_due_ns, self.heartbeat_sent_ns = next_ns, 0


@dataclass
class Channel:
    """A channel's messages by sequence. Removed messages are remembered, and the stored ones begin at `first`."""

    name: str
    active_ns: int
    """When the channel's inactivity timer last started (B338)."""
    first: int = 1
    last: int = 0
    expired: tuple[int, int] = (0, 1)
    """When messages last expired, and the previous `first`. Messages that expired then may be in flight."""
    datas: dict[int, bytes] = field(default_factory=dict)
    timestamps: dict[int, int] = field(default_factory=dict)
    done: set[int] = field(default_factory=set)
    """The sequences that were removed because they were acknowledged."""
    removable: tuple[int, int] = (0, 0)
    """Since when, and below which sequence, acknowledged messages have been due for removal."""
    displaced: set[int] = field(default_factory=set)
    """The sequences that were removed to make room, which only durables must have acknowledged (B475)."""
    mark: int = 0
    """The last sequence of a work queue's history, as of the latest change of its durables (B476)."""
    deleted: list = field(default_factory=list, repr=False, compare=False)
    """The deleted durables and durable queue groups of a work queue."""
    max_age_ns: int = 0
    positions: dict[tuple[str, str], int] = field(default_factory=dict)
    """The first unfinished job of each durable that may return, by name and client ID (B477). No run lasts an hour."""
    left_at: dict[str, int] = field(default_factory=dict)
    """The first unfinished job of the last durable to unsubscribe, for each name that still has others (B473)."""

    @property
    def count(self) -> int:
        return self.last - self.first + 1

    def must_redeliver(self, seq: int, now_ns: int) -> bool:
        """Whether a message is stored and unexpired. An expired one is withheld before its removal commits (B328)."""
        return seq >= self.first and not 0 < self.max_age_ns <= now_ns - self.timestamps[seq]

    def first_on_its_way(self, now_ns: int) -> int:
        """Return the lowest sequence that may be delivered now, allowing for messages that have only just expired."""
        at_ns, first_before = self.expired
        return first_before if at_ns == now_ns else self.first

    def store(self, data: bytes, now_ns: int) -> None:
        previous_ns = self.timestamps.get(self.last, 0)
        self.last += 1
        self.datas[self.last] = data
        self.timestamps[self.last] = max(previous_ns + TIMESTAMP_STEP_NS, now_ns)

    def stored_bytes(self, overhead: int) -> int:
        """Return the size of the stored messages, including encoding and overhead (B327)."""
        return sum(self._message(seq).ByteSize() + overhead for seq in range(self.first, self.last + 1))

    def settle(self, rules: Rules, now_ns: int, released_ns: int, *, is_used: bool) -> None:
        """Raise if a message or the channel should have been removed by now (B328, B336)."""
        if rules.max_age_ns and self.count:
            late_ns = now_ns - self.timestamps[self.first] - rules.max_age_ns
            allowed_ns = LONG_AGE_LATE_NS if rules.max_age_ns >= LONG_AGE_NS else MAX_AGE_LATE_NS
            if min(late_ns, now_ns - released_ns) > allowed_ns:
                raise DisagreementError(f"B328 {self.name}:{self.first} is still there, {late_ns} ns late")
        late_ns = now_ns - self.active_ns - rules.max_inactivity_ns
        if rules.max_inactivity_ns and not is_used and late_ns > MAX_AGE_LATE_NS:
            raise DisagreementError(f"B336 {self.name} is still there, {late_ns} ns late")

    def _message(self, seq: int) -> MsgProto:
        return MsgProto(sequence=seq, subject=self.name, data=self.datas[seq], timestamp=self.timestamps[seq])

    def start(self, position: str, value: int, now_ns: int) -> int:
        """Return the first sequence that a new subscription with this start position receives (B220)."""
        following = self.last + 1
        if not self.last or self.first > self.last or position == "NewOnly":
            return following
        if position == "LastReceived":
            return self.last
        if position == "First":
            return self.first
        if position == "SequenceStart":
            return following if value > self.last else max(value, self.first)
        stored = range(self.first, following)
        return stored.start + bisect_left([self.timestamps[seq] for seq in stored], now_ns - value)


@dataclass
class Pending:
    """An unacknowledged message, whose redelivery is due between the times `low` and `high`, in nanoseconds."""

    low: int
    high: int
    count: int
    """The number of redeliveries so far (B271)."""
    sent_ns: int = 0
    """When the message was last sent, or 0 if that was before a restart or resume."""
    may_be_last: bool = False
    """Whether the message may become a dead letter when it is next due (B276)."""
    is_old: bool = False
    """Whether the message has not been sent since the server started."""
    inherited_ns: int = -1
    """When the message was last inherited from a departing queue member."""
    requested_ns: int = 0
    """The time before which a request or a backoff forbids its redelivery, whatever else happens."""
    is_rejected: bool = False
    """Whether the latest request was a `nak` or a `term`, so that the message may be given up at once."""
    is_postponed: bool = False
    """Whether the latest delivery ended in a `nak` with a delay, which `in_progress` does not undo (B461)."""
    has_failed: bool | None = False
    """Whether the message has been rejected or has had an ack wait expire (B275). None if that is uncertain."""
    is_handed_over: bool = False
    """Whether the message is due after a resume, restart, departure or bounce, rather than after a failure."""
    is_overdue_after_pause: bool = False
    """Whether a resume may send it even to a failing client, because it must precede new messages (B242, B500)."""
    promises: frozenset[int] = frozenset({0})
    """The values that its replicated due time may have (B464). 0 stands for none."""
    former: frozenset[int] = frozenset()
    """The earlier `promises`, which a crash may restore until the change made at `promised_ns` is in the log."""
    promised_ns: int = 0

    def take_count(self, count: int, max_deliveries: int, shown: str) -> None:
        """Check that the redelivery count rose by one (B271). A new leader continues from the attempts (B279)."""
        attempts = max(max_deliveries - 1, 0) if self.is_old else 0
        if not self.count < count <= self.count + 1 + attempts:
            raise DisagreementError(f"B271 {shown}: {self.count} so far")
        self.count = count

    def promise(self, *values: int, logged_from_ns: int) -> None:
        """Record that the message's replicated due time is now one of `values`."""
        if frozenset(values) != self.promises:
            self.former |= self.promises
            self.promises, self.promised_ns = frozenset(values), logged_from_ns

    def hand_over(self, low: int, high: int, now_ns: int) -> None:
        """Make the message due between `low` and `high`, unless a later time was promised (B464)."""
        if self.has_failed is False and not self.is_handed_over and self.low - SLACK_NS <= now_ns:
            self.has_failed = None
        self.is_handed_over = True
        self.requested_ns = max(min(self.promises), 0)
        self.low, self.high = max(low, self.requested_ns), max(high, *self.promises)

    def resume(self, now_ns: int, ack_wait_ns: int) -> None:
        """Make the message overdue (B264)."""
        self.hand_over(now_ns - ack_wait_ns, now_ns - ack_wait_ns, now_ns)
        self.sent_ns = 0
        if self.has_failed and 0 in self.promises:  # only the replicated state is certain to be kept
            self.has_failed = None

    def recovered(self, due_ns: int, working_ns: int, certain_ns: int, now_ns: int) -> Pending:
        """Return this pending message as it is after a restart.

        It is due at its replicated due time if it has one, at `working_ns` if its holder had sent `in_progress`, or
        else at `due_ns` (B363).
        """
        promises = self.promises | (self.former if self.promised_ns >= certain_ns else frozenset())
        times = [working_ns if one == WORKING else one for one in promises]
        may_have_failed = self.has_failed is not False or due_ns > now_ns or promises != {0}
        has_failed = min(promises) > now_ns or (None if may_have_failed else False)
        low, high = min(one or due_ns for one in times), max(one or due_ns for one in times)
        return Pending(
            low, high, 0, is_old=True, requested_ns=min(times), is_rejected=self.is_rejected,
            may_be_last=self.may_be_last, has_failed=has_failed, is_handed_over=True, promises=promises,
            is_postponed=self.is_postponed,
        )  # fmt: skip

    def redelivered(self, ack_wait_ns: int, now_ns: int, backoff_ns: int, *, is_certain: bool) -> None:
        """Set the next deadline after a redelivery that happens now.

        It is one ack wait after the old deadline (B260), or after now if that time has also passed (B264). A message
        that has failed gets `backoff_ns` instead (B275), although that is not certain for a trial or a last attempt.
        """
        low, high = self.low + ack_wait_ns, self.high + ack_wait_ns
        if high <= now_ns - SLACK_NS:
            low = high = now_ns + ack_wait_ns
        elif low <= now_ns + SLACK_NS:
            low, high = min(low, now_ns), max(high, now_ns + ack_wait_ns)  # counted from the deadline or from now
        if self.promises != {0}:  # a promised time is followed by a full ack wait
            low, high = low if 0 in self.promises else now_ns + ack_wait_ns, max(high, now_ns + ack_wait_ns)
        if not self.is_handed_over:
            self.has_failed = True if is_certain else self.has_failed or None
        choices = [(low, high, 0)] * (not (backoff_ns and self.has_failed and is_certain))
        choices += [(now_ns + backoff_ns,) * 3] * (backoff_ns > 0 and self.has_failed is not False)
        lows, highs, promises = zip(*choices, strict=True)
        self.low, self.high, self.requested_ns = min(lows), max(highs), min(promises)
        self.promise(*promises, logged_from_ns=now_ns)
        self.sent_ns = now_ns
        self.is_old = self.is_handed_over = self.is_rejected = self.is_postponed = False
        self.is_overdue_after_pause = False


def latest_expiry(restarted_ns: int, ack_wait_ns: int) -> int:
    """Return the latest time at which a restarted ack wait expires. The server may add a sixteenth of the ack wait."""
    return restarted_ns + ack_wait_ns + ack_wait_ns // 16


@dataclass
class Subscription:
    """A plain or durable subscription, or a queue member, whose position is that of its queue group."""

    client_id: str
    channel: Channel
    inbox: str
    """The current delivery inbox, which identifies the subscription."""
    durable: str
    max_in_flight: int
    ack_wait_ns: int
    group_name: str = ""
    is_online: bool = True
    is_unsubscribed: bool = False
    """Whether any client can resume this offline durable (B477)."""
    next_seq: int = 1
    pending: dict[int, Pending] = field(default_factory=dict)
    sent: dict[int, int] = field(default_factory=dict)
    """When each sequence was last sent as a new message. This record survives crashes."""
    acked: dict[int, int] = field(default_factory=dict)
    """When each sequence was acked."""
    unlogged: dict[int, Pending] = field(default_factory=dict)
    """The messages that are no longer pending, but may be again after a crash."""
    first_pass: list[int] = field(default_factory=list)
    """The messages that were due at a resume or server start, which must be sent first (B284, B363)."""
    repeats: set[int] = field(default_factory=set)
    """The jobs that another durable had received when this one was created (B473)."""
    maybe_sent_to: int = 0
    """The last sequence that may be flagged because of a previous server process (B394) or another durable (B473)."""
    active_ns: int = 0
    """When the subscriber last sent an ack or a message request."""
    traced: list[int] = field(default_factory=list)
    """The sequences that were sent with a reply subject since the client's last sign of life."""
    bounces: int = 0
    """The number of `traced` deliveries for which NATS has reported "no responders"."""
    bounced_ns: int = 0
    """When NATS first reported "no responders" for a traced delivery, or 0."""
    joined_ns: int = 0
    """When the subscription was created."""
    disturbed_ns: int = 0
    """See `Model.disturb`."""
    round: tuple[int, int, int, int, int] = (0, 0, 0, 0, 0)
    """The time, earliest deadline, latest deadline, sequence and redelivery count of the last redelivery."""

    def __repr__(self) -> str:
        pending = {seq: (one.low, one.high, one.count) for seq, one in self.pending.items()}
        return (
            f"{self.inbox} on {self.channel.name} {self.channel.first}..{self.channel.last} next={self.next_seq}"
            f" max={self.max_in_flight} first_pass={self.first_pass} pending={pending}"
            f" maybe_sent_to={self.maybe_sent_to}"
        )

    @property
    def key(self) -> tuple[str, str, str]:
        """The channel, durable name and queue name by which a dead letter identifies this subscription."""
        return self.channel.name, self.durable, self.group_name

    @property
    def oldest_unacked(self) -> int:
        return min(self.pending, default=self.next_seq)

    def may_be_absent(self, client: Client, now_ns: int) -> bool:
        """Whether the client may be failing and a delivery to it has got "no responders" (B451)."""
        return bool(self.bounced_ns) and client.may_be_failing(now_ns)

    def recall(self, client: Client, now_ns: int) -> None:
        """Make messages due at once if all their deliveries got "no responders" and the client is failing (B452)."""
        if self.bounces != len(self.traced):
            return
        for pending in (self.pending[seq] for seq in self.traced if seq in self.pending):
            pending.promise(0, *([] if client.failing_ns else pending.promises), logged_from_ns=now_ns)
            pending.hand_over(now_ns, now_ns if client.failing_ns else pending.high, now_ns)
        if client.failing_ns:
            self.traced, self.bounces = [], 0

    def overdue(self, now_ns: int) -> list[int]:
        """Return the sequences that are certainly due."""
        return sorted(seq for seq, one in self.pending.items() if one.high <= now_ns)

    def recover(self, pending: dict[int, Pending], certain_ns: int, now_ns: int, timeout_ns: int) -> None:
        """Restore the given pending messages after a restart. `timeout_ns` is the `hb_timeout`."""
        working_ns = now_ns + timeout_ns + self.ack_wait_ns
        self.pending = {
            seq: one.recovered(
                self.channel.timestamps[seq] // 10**6 * 10**6 + self.ack_wait_ns, working_ns, certain_ns, now_ns
            )
            for seq, one in sorted(pending.items())
        }

    def is_overtaking(self, seq: int, now_ns: int) -> bool:
        """Whether a redelivery precedes one that must come first (B284, B363)."""
        waiting = self.waiting_first()
        return bool(waiting) and seq != waiting[0] and (seq in waiting or self.pending[seq].low > now_ns + SLACK_NS)

    def pending_stored(self) -> int:
        """Count the pending messages, except those that a limit removed, which the server may treat as acked (B267)."""
        return sum(seq >= self.channel.first for seq in self.pending)

    def certainly_held(self, now_ns: int) -> int:
        """Return `pending_stored` without the messages that have expired (B328) or are being inherited.

        The latter count only once the departure of the other queue member is in the log (B312).
        """
        own = (seq for seq, one in self.pending.items() if one.inherited_ns != now_ns)
        return sum(self.channel.must_redeliver(seq, now_ns) for seq in own)

    def waiting_first(self) -> list[int]:
        return [seq for seq in self.first_pass if seq >= self.channel.first]

    def check_probed(self, client: Client, now_ns: int, opened_ns: int) -> None:
        """Check that the server probes a subscriber that has acknowledged nothing since a delivery (B450)."""
        latest_ns = max(client.probed_ns, self.active_ns)
        for seq, one in self.pending.items():
            is_quiet = seq >= self.channel.first and one.sent_ns > latest_ns
            if is_quiet and now_ns > max(one.sent_ns, opened_ns) + PROBE_NS + SLACK_NS:
                raise DisagreementError(f"B450 at {now_ns}: no probe since {seq} was sent at {one.sent_ns}: {self}")

    def check_round(self, pending: Pending, seq: int, now_ns: int, shown: str) -> None:
        """Check that simultaneous redeliveries are ordered by deadline, and then by sequence (B262)."""
        at_ns, low, high, last, count = self.round
        # A few ms may shift a deadline: only those sent together surely share theirs.
        is_same = (pending.low, pending.high, pending.count) == (low, high, count) and low == high
        is_same &= pending.promises == {0}  # a request has given it a deadline of its own
        if at_ns == now_ns and (low > pending.high + SLACK_NS or (is_same and seq < last)):
            raise DisagreementError(f"B262 {shown}: {last} with deadline {low} came before, its own is {pending.high}")
        # A backoff that ended during a pause may take its place by the end of its ack wait.
        low = min(pending.low, pending.sent_ns + self.ack_wait_ns) if pending.promises != {0} else pending.low
        self.round = (now_ns, low, pending.high, seq, pending.count)


@dataclass
class Survived:
    """The progress of one subscription or queue group, as the server recovered it after a restart."""

    subscription: Subscription | Group
    last_sent: int
    pending: list[int]
    held: dict[int, str] = field(default_factory=dict)
    """For a queue group, the inbox of the holder of each pending sequence."""

    def check(self, certain_ns: int) -> None:
        """Check that the recovered progress has all deliveries and acks before `certain_ns`, and no invented ones."""
        one = self.subscription
        stored = range(one.channel.first, one.channel.last + 1)
        if self.last_sent > max(one.next_seq, one.channel.first) - 1:
            raise DisagreementError(f"B394 last sent is {self.last_sent} after the restart: a loss: {one}")
        for seq in stored:
            is_back = seq in self.pending or seq > self.last_sent
            if seq in one.pending and not is_back:
                raise DisagreementError(f"B394 B416 {seq} was pending and is lost: {one}")
            if seq > self.last_sent and one.next_seq > seq and one.sent.get(seq, certain_ns) < certain_ns:
                raise DisagreementError(f"B394 {seq} was sent at {one.sent[seq]}, last sent is {self.last_sent}: {one}")
            if is_back and one.acked.get(seq, certain_ns) < certain_ns:
                raise DisagreementError(f"B253 {seq} was acked at {one.acked[seq]} and comes again: {one}")
        for seq in self.pending:
            if seq not in one.sent:
                raise DisagreementError(f"B235 B363 {seq} is pending and was never sent: {one}")
