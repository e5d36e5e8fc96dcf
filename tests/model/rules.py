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

MAX_AGE_LATE_NS: Final = 120_000_000
"""How late a message may expire or an inactive channel be deleted.

The server checks periodically, and B328 allows a delay of a few milliseconds.
"""


PROBE_NS: Final = 600_000_000
"""A subscriber that acknowledges nothing after a delivery is probed within this time (B450)."""

STALL_NS: Final = 1_600_000_000
"""How long a disturbed subscription may be idle beyond the ack wait: one repeated probe and one dead-letter retry."""


class Condition(Enum):
    """The true state of a client."""

    UP = auto()
    DEAF = auto()
    """It receives and acknowledges messages, but ignores heartbeats and probes."""
    SILENT = auto()
    """It is cut off, and NATS has not noticed."""
    ABSENT = auto()
    """It is cut off, and NATS reports "no responders"."""
    CRASHED = auto()
    """NATS reports "no responders", and only a new process can come back."""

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
    """Options that matter here; 0 = unlimited."""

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

    @property
    def has_dead_letters(self) -> bool:
        """Whether `dead_letters` is set. It is not if limits would remove dead letters, which the model ignores."""
        return not (self.max_msgs or self.max_bytes or self.max_age_ns or self.max_inactivity_ns)


@dataclass
class Client:
    """A registered client, and what the server knows of it from heartbeats and probes."""

    client_id: str
    heartbeat_due_ns: int
    timeout_ns: int
    heartbeat_sent_ns: int = 0
    """0 = none under way."""
    failures: int = 0
    marks: list[tuple[int, bool]] = field(default_factory=lambda: [(0, False)])
    """The times at which heartbeats started or stopped failing."""
    absent_ns: int = 0
    """Since when it is absent (B450); 0 if it is not."""
    asked_ns: int = 0
    """When its oldest unanswered probe was sent; 0 if there is none."""
    unanswered: int = 0
    """Probes since its last answer."""
    probed_ns: int = 0
    """When it was last sent a probe."""
    doubted_ns: int = 0
    """When it last stopped being silent or absent."""

    def reachable_since(self, now_ns: int) -> int:
        """Since when it has certainly been neither silent nor absent; `now_ns` if it may be either."""
        is_late = any(0 < at_ns <= now_ns - self.timeout_ns for at_ns in (self.heartbeat_sent_ns, self.asked_ns))
        return now_ns if self.failures or self.absent_ns or is_late else self.doubted_ns

    def forget_probes(self, now_ns: int) -> None:
        """Reset the probe state, because the client replied or no longer needs probing."""
        self.doubted_ns = self.reachable_since(now_ns)
        self.absent_ns = self.asked_ns = self.unanswered = 0

    def heartbeat_ended(self, now_ns: int, next_ns: int, *, failures: int) -> None:
        """Record the end of a heartbeat, answered or not. The next one is due at `next_ns`."""
        self.heartbeat_due_ns, self.heartbeat_sent_ns = next_ns, 0
        self.set_failures(now_ns, failures)

    def set_failures(self, now_ns: int, failures: int) -> None:
        self.doubted_ns = self.reachable_since(now_ns)
        self.failures = failures
        self.marks.append((now_ns, failures > 0))

    def was_ever(self, *, failing: bool, since_ns: int, until_ns: int | None = None) -> bool:
        """Whether the heartbeats were in the given state at any moment of the closed interval."""
        end_ns = since_ns if until_ns is None else until_ns
        ends = [mark[0] for mark in self.marks[1:]] + [end_ns + 1]
        return any(
            is_failing == failing and begin <= end_ns and end >= since_ns
            for (begin, is_failing), end in zip(self.marks, ends, strict=True)
        )


@dataclass
class Channel:
    """Messages by sequence. Removed ones are remembered; `first` says where the stored ones begin."""

    name: str
    active_ns: int
    """When its inactivity clock last started (B338)."""
    first: int = 1
    last: int = 0
    expired: tuple[int, int] = (0, 1)
    """When messages last expired, and the previous `first`. Messages that expired then may be in flight."""
    datas: dict[int, bytes] = field(default_factory=dict)
    timestamps: dict[int, int] = field(default_factory=dict)

    @property
    def count(self) -> int:
        return self.last - self.first + 1

    def first_on_its_way(self, now_ns: int) -> int:
        """The first sequence that may arrive now."""
        at_ns, first_before = self.expired
        return first_before if at_ns == now_ns else self.first

    def store(self, data: bytes, now_ns: int) -> None:
        previous_ns = self.timestamps.get(self.last, 0)
        self.last += 1
        self.datas[self.last] = data
        self.timestamps[self.last] = max(previous_ns, now_ns)  # B203

    def stored_bytes(self, overhead: int) -> int:
        """B327: encoded size and overhead of what is stored."""
        return sum(self._message(seq).ByteSize() + overhead for seq in range(self.first, self.last + 1))

    def settle(self, rules: Rules, now_ns: int, released_ns: int, *, is_used: bool) -> None:
        """Raise if a message or the channel should have been removed by now (B328, B336)."""
        if rules.max_age_ns and self.count:
            late_ns = now_ns - self.timestamps[self.first] - rules.max_age_ns
            if min(late_ns, now_ns - released_ns) > MAX_AGE_LATE_NS:
                raise DisagreementError(f"B328 {self.name}:{self.first} is still there, {late_ns} ns late")
        late_ns = now_ns - self.active_ns - rules.max_inactivity_ns
        if rules.max_inactivity_ns and not is_used and late_ns > MAX_AGE_LATE_NS:
            raise DisagreementError(f"B336 {self.name} is still there, {late_ns} ns late")

    def _message(self, seq: int) -> MsgProto:
        return MsgProto(sequence=seq, subject=self.name, data=self.datas[seq], timestamp=self.timestamps[seq])

    def start(self, position: str, value: int, now_ns: int) -> int:
        """The first sequence of a new subscription: the table of B220."""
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
    """A message sent and not acked: due again between `low` and `high` (ns)."""

    low: int
    high: int
    count: int
    """Redeliveries so far (B271)."""
    sent_ns: int = 0
    """When it was last sent; 0 if that was before a restart or resume."""
    deliveries: int = 1
    """The number of deliveries since the server started."""
    is_excused: bool = False
    """A delivery may not have been an attempt, because other messages were pending too (B458)."""
    is_old: bool = False
    """It has not been sent since the server started."""
    inherited_ns: int = -1
    """When a queue member last left it to another."""
    requested_ns: int = 0
    """The time before which its holder has asked not to receive it again (B461 to B463)."""

    def may_move(self, max_deliveries: int) -> bool:
        """Whether it becomes a dead letter when it is due, if all its deliveries were attempts (B276)."""
        return 0 < max_deliveries <= self.deliveries

    def resume(self, now_ns: int, ack_wait_ns: int) -> None:
        """Make the message overdue (B264)."""
        self.low = self.high = now_ns - ack_wait_ns
        self.sent_ns = self.requested_ns = 0


def next_due(pending: Pending, ack_wait_ns: int, now_ns: int, backoff_ns: tuple[int, ...] = ()) -> tuple[int, int]:
    """Return the next deadline after a redelivery that happens now.

    It is one ack wait after the old deadline (B260), or after now if that time has also passed (B264), unless a backoff
    applies (B275).
    """
    if backoff_ns:
        due_ns = now_ns + [*backoff_ns, *[backoff_ns[-1]] * pending.count][pending.count - 1]
        return due_ns, due_ns
    low, high = pending.low + ack_wait_ns, pending.high + ack_wait_ns
    if high <= now_ns - SLACK_NS:
        return now_ns + ack_wait_ns, now_ns + ack_wait_ns
    if low > now_ns + SLACK_NS:
        return low, high
    return min(low, now_ns), max(high, now_ns + ack_wait_ns)  # either way of counting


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
    next_seq: int = 1
    pending: dict[int, Pending] = field(default_factory=dict)
    sent: dict[int, int] = field(default_factory=dict)
    """When each sequence was last sent as a new message. This record survives crashes."""
    acked: dict[int, int] = field(default_factory=dict)
    """When each sequence was acked."""
    first_pass: list[int] = field(default_factory=list)
    """Pending when it was resumed, or past due when the server started: sent before anything else (B284, B363)."""
    suspect_to: int = 0
    """An earlier process may have sent sequences up to this one unrecorded, so they may be flagged (B394)."""
    active_ns: int = 0
    """When it last sent an ack, for whatever sequence."""
    disturbed_ns: int = 0
    """See `Model.disturb`."""
    round: tuple[int, int, int, int, int] = (0, 0, 0, 0, 0)
    """Time, deadline, sequence and count of the last redelivery."""

    def __repr__(self) -> str:
        pending = {seq: (one.low, one.high, one.count) for seq, one in self.pending.items()}
        return (
            f"{self.inbox} on {self.channel.name} {self.channel.first}..{self.channel.last} next={self.next_seq}"
            f" max={self.max_in_flight} first_pass={self.first_pass} pending={pending} suspect_to={self.suspect_to}"
        )

    @property
    def key(self) -> tuple[str, str, str]:
        """How a dead letter names it, or its queue group."""
        return self.channel.name, self.durable, self.group_name

    def pending_stored(self) -> int:
        """The pending messages except those that a limit removed, which the server may treat as acked (B267)."""
        return sum(seq >= self.channel.first for seq in self.pending)

    def certainly_held(self, now_ns: int) -> int:
        """Return `pending_stored` without the messages that are being inherited.

        They count only once the departure of the other queue member is in the log (B312).
        """
        return sum(seq >= self.channel.first and one.inherited_ns != now_ns for seq, one in self.pending.items())

    def waiting_first(self) -> list[int]:
        return [seq for seq in self.first_pass if seq >= self.channel.first]

    def check_probed(self, client: Client, now_ns: int, opened_ns: int) -> None:
        """B450: an unacknowledged delivery is followed by an ack for something else, or by a probe."""
        latest_ns = max(client.probed_ns, self.active_ns)
        for seq, one in self.pending.items():
            is_quiet = seq >= self.channel.first and one.sent_ns > latest_ns
            if is_quiet and now_ns > max(one.sent_ns, opened_ns) + PROBE_NS + SLACK_NS:
                raise DisagreementError(f"B450 at {now_ns}: no probe since {seq} was sent at {one.sent_ns}: {self}")

    def check_round(self, pending: Pending, seq: int, now_ns: int, shown: str) -> None:
        """B262: within one round by deadline, equal deadlines by sequence."""
        at_ns, low, high, last, count = self.round
        # A few ms may shift a deadline: only those sent together surely share theirs.
        is_same = (pending.low, pending.high, pending.count) == (low, high, count) and low == high
        if at_ns == now_ns and (low > pending.high + SLACK_NS or (is_same and seq < last)):
            raise DisagreementError(f"B262 {shown}: {last} with deadline {low} came before, its own is {pending.high}")
        self.round = (now_ns, pending.low, pending.high, seq, pending.count)


@dataclass
class Survived:
    """The progress of one subscription or queue group that a restart brought back."""

    subscription: "Subscription | Group"
    last_sent: int
    pending: list[int]
    held: dict[int, str] = field(default_factory=dict)
    """For a queue group, the inbox of the holder of each pending sequence."""

    def check(self, certain_ns: int) -> None:
        """Check that the progress has all deliveries and acks before `certain_ns`, and invents and loses nothing."""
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
