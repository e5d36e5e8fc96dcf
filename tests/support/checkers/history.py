"""The history checker: checks what clients observed, both in the simulation and on real servers. Pure.

It follows internals/spec/reliability.md, not the server's code. Times are nanoseconds of one monotonic clock.

The payload of each publish is its unique ID. Its result is ok, error or unknown. A timeout is always unknown, because
the message may be in the log (B214, B402). The publishes are compared with the contents of the channels (R1 to R5).

Deliveries and acks may be lost on broken links (B237, B369), so there are two sets of rules for them. These always
apply: every subscriber receives the stored message (R4); the sequences of new messages increase, provided that no
network path can delay old ones (R9); every message arrives eventually (R10); a sequence arrives without the redelivered
flag at most once, at one queue member (R13, R16); the flag agrees with the redelivery count (R16, B272); a message
becomes a dead letter at most once (B277); and a message is not sent before a replicated due time (B464).

These apply only in calm periods: no message is skipped (R9); an acked message is not redelivered (R11, R12); at most
MaxInFlight messages are pending, and none is redelivered before AckWait (R14); nothing arrives after the subscription
has ended (R15); the redelivery count increases (R16, B271); and a message that fits the window arrives, even if a limit
removes it soon afterwards (B465).
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, assert_never

from tests.support.checkers.ledger import Ledger, duplicated

SHOWN_EXAMPLES: Final = 5
"""The number of IDs or sequence numbers listed in a violation's message. The count is always exact."""

SLACK_NS: Final = 1_000_000_000
"""The default of `Conditions.slack_ns`, for real processes on a busy machine."""

EARLY_NS: Final = SLACK_NS // 2
"""A redelivery may appear this much too early to a real client, if the first delivery was queued for longer."""

DUE_SLACK_NS: Final = 15_000_000
"""The server may send a message this long before it is due (B261)."""


class Outcome(StrEnum):
    """The outcome of a publish, as seen by the publisher."""

    OK = "ok"
    ERROR = "error"
    UNKNOWN = "unknown"


@dataclass(slots=True)
class Publish:
    """The record of one publish. `returned_ns` is None while its outcome is unknown."""

    worker: str
    channel: str
    unique_id: str
    invoked_ns: int
    returned_ns: int | None = None
    outcome: Outcome = Outcome.UNKNOWN
    ack_count: int = 0


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated guarantee: the ID of the invariant, and the observation."""

    invariant: str
    channel: str
    text: str

    def __str__(self) -> str:
        return f"{self.invariant} {self.channel}: {self.text}"


class Kind(StrEnum):
    """The kind of a subscription, which determines the rules that apply."""

    PLAIN = "plain"
    DURABLE = "durable"
    GROUP = "group"


@dataclass(frozen=True, slots=True)
class Opened:
    """A subscribe response arrived. A durable or queue group is opened again, as a new member, on each resumption."""

    at_ns: int
    member: str


@dataclass(frozen=True, slots=True)
class Received:
    """A subscriber received a message."""

    at_ns: int
    member: str
    sequence: int
    redelivered: bool
    count: int
    unique_id: str
    sent_ns: int = 0
    """When the server sent it, or 0 if that is unknown."""


@dataclass(frozen=True, slots=True)
class Acked:
    """A subscriber sent an ack."""

    at_ns: int
    member: str
    sequence: int


@dataclass(frozen=True, slots=True)
class Leaving:
    """A subscriber sent a close or unsubscribe request."""

    at_ns: int
    member: str


@dataclass(frozen=True, slots=True)
class Ended:
    """The response to a close or unsubscribe request arrived."""

    at_ns: int
    member: str


@dataclass(slots=True)
class Requested:
    """A subscriber sent `in_progress`, `nak` or `term`. If that succeeds, the message is not due before `due_ns`."""

    at_ns: int
    member: str
    sequence: int
    action: str
    due_ns: int
    outcome: Outcome = Outcome.UNKNOWN
    replied_ns: int = 0

    @property
    def is_delay(self) -> bool:
        return self.action == "nak" and self.due_ns > self.at_ns

    def may_override(self, other: Requested) -> bool:
        """Whether the server may keep this due time instead of the other. `in_progress` never ends a delay (B461)."""
        if "in_progress" in (self.action, other.action) and (self.is_delay or other.is_delay):
            return self.is_delay
        return self.outcome is Outcome.UNKNOWN or self.replied_ns >= other.at_ns


Event = Opened | Received | Acked | Requested | Leaving | Ended


@dataclass(slots=True)
class Recording:
    """All events of one subscription, durable or queue group over its whole life, in order of time."""

    name: str
    channel: str
    kind: Kind
    max_in_flight: int
    ack_wait_ns: int
    start_sequence: int = 1
    events: list[Event] = field(default_factory=list)
    seen: set[int] = field(default_factory=set)
    """The sequences received so far."""
    dead_letters: list[tuple[int, str]] = field(default_factory=list)
    """The original sequence and the unique ID of each dead letter that names this subscriber."""
    only_attempts: dict[int, int] = field(default_factory=dict)
    """The time of each dead letter that followed a single attempt, by its original sequence."""
    first_kept: int = 1
    """Limits or an operator have removed the messages below this sequence, possibly before they were delivered."""
    hidden: set[int] = field(default_factory=set)
    """The sequences below `first_kept` that the subscriber started after, although they were still stored (B477)."""
    is_abandoned: bool = False
    """Whether the subscriber left for good before the end of the run, so that it need not receive everything."""

    def add(self, event: Event) -> None:
        self.events.append(event)
        if isinstance(event, Received):
            self.seen.add(event.sequence)

    def missing(self, last_sequence: int) -> list[int]:
        """Return the sequences that must arrive and have not (R10)."""
        first = last_sequence + 1 if self.is_abandoned else max(self.start_sequence, self.first_kept)
        return [seq for seq in range(first, last_sequence + 1) if seq not in self.seen]


@dataclass(slots=True)
class History:
    """All publishes of a run, by unique ID and in the order of invocation, and all recorded subscriptions."""

    publishes: dict[str, Publish] = field(default_factory=dict)
    recordings: list[Recording] = field(default_factory=list)

    def invoke(self, worker: str, channel: str, unique_id: str, now_ns: int) -> None:
        """Record a publish immediately before it is sent."""
        assert unique_id not in self.publishes, f"id {unique_id!r} is used twice"
        self.publishes[unique_id] = Publish(worker, channel, unique_id, now_ns)

    def returned(self, unique_id: str, outcome: Outcome, now_ns: int) -> None:
        """Record the reply. Without this call, the outcome stays unknown."""
        publish = self.publishes[unique_id]
        publish.outcome = outcome
        publish.returned_ns = now_ns
        publish.ack_count += outcome is Outcome.OK

    def count(self, outcome: Outcome) -> int:
        return sum(publish.outcome is outcome for publish in self.publishes.values())

    def channels(self) -> list[str]:
        """Return the sorted names of the channels that were published to."""
        return sorted({publish.channel for publish in self.publishes.values()})


@dataclass(slots=True)
class Calm:
    """The periods of a run without faults. They are stored as the disturbed periods between them."""

    disturbed: list[tuple[int, int]] = field(default_factory=list)
    """The start and end of each disturbed period in monotonic nanoseconds, sorted and without overlap."""

    @classmethod
    def except_for(cls, spans: Iterable[tuple[int, int]], *, before_ns: int, after_ns: int) -> Calm:
        """Build the calm periods from disturbed spans. Each span is widened for in-flight work and for settling."""
        merged: list[tuple[int, int]] = []
        for start, end in sorted((start - before_ns, end + after_ns) for start, end in spans):
            if merged and start <= merged[-1][1]:
                merged[-1] = (merged[-1][0], max(end, merged[-1][1]))
            else:
                merged.append((start, end))
        return cls(merged)

    def covers(self, start_ns: int, end_ns: int) -> bool:
        """Whether the whole time from `start_ns` to `end_ns` was calm."""
        return all(end < start_ns or start > end_ns for start, end in self.disturbed)


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """The circumstances of a run, which determine how strict the checks are. By default nothing went wrong."""

    calm: Calm = field(default_factory=Calm)
    holds_back: bool = False
    """Whether a fault can delay messages, so that those of an old leader arrive after those of a new one."""
    resets_counts: bool = False
    """Whether the leader may change in calm periods, which resets the redelivery counts."""
    slack_ns: int = SLACK_NS
    """An ack counts as received if there was no fault for this long before and after it.

    Within twice this time the ack is replicated, and messages that were in flight have arrived.
    """
    deferral_ns: int = 0
    """How much longer than by default an ack may wait for the log, where a crash can lose it (B495)."""
    stored: Mapping[str, Sequence[tuple[int, range]]] = field(default_factory=dict)
    """For channels with limits, the sequences that they held at various times, in order of time."""


def check(
    history: History, read: Mapping[str, Iterable[tuple[int, str]]], conditions: Conditions | None = None
) -> list[Violation]:
    """Return the violations of a finished run. `read` holds, for each channel, everything that a new reader received.

    Each item is a pair (sequence number, unique ID). Pairs may repeat (redelivery) and may be in any order.
    """
    found: list[Violation] = []
    published: dict[str, dict[str, Publish]] = defaultdict(dict)
    for publish in history.publishes.values():
        published[publish.channel][publish.unique_id] = publish
    for channel in sorted({*published, *read, *(one.channel for one in history.recordings)}):
        pairs = list(read.get(channel, ()))
        found += _check_sequences(channel, pairs)
        by_sequence = dict(sorted(pairs))
        found += _check_publishes(channel, published[channel], list(by_sequence.values()))
        for recording in history.recordings:
            if recording.channel == channel:
                found += _summarise(recording, _Reference(recording, conditions or Conditions()).replay(by_sequence))
    return found


def compare_readers(channel: str, readers: Iterable[Iterable[tuple[int, str]]]) -> list[Violation]:
    """Return the violations of R4: two readers, nodes or runs see different IDs at the same sequence number."""
    agreed: dict[int, str] = {}
    differing: set[int] = set()
    for pairs in readers:
        for sequence, unique_id in pairs:
            if agreed.setdefault(sequence, unique_id) != unique_id:
                differing.add(sequence)
    return _report("R4", channel, "sequences differ between readers", differing)


def _check_sequences(channel: str, pairs: list[tuple[int, str]]) -> list[Violation]:
    """Check that one reader's sequences are 1 to n without gaps, each with a single payload (R3, R4)."""
    found = compare_readers(channel, [pairs])
    sequences = {sequence for sequence, _ in pairs}
    missing = set(range(1, max(sequences, default=0) + 1)) - sequences
    found += _report("R3", channel, "sequences are missing", missing)
    if any(sequence < 1 for sequence in sequences):
        found.append(Violation("R3", channel, f"a sequence is below 1: {min(sequences)}"))
    return found


def _check_publishes(channel: str, invoked: Mapping[str, Publish], read_ids: list[str]) -> list[Violation]:
    sent = {unique_id: publish.worker for unique_id, publish in invoked.items()}
    ledger = Ledger(sent, {unique_id for unique_id, publish in invoked.items() if publish.outcome is Outcome.OK})
    return [
        *_report("R18", channel, "messages were acked twice", [one for one in invoked if invoked[one].ack_count > 1]),
        *_report("R1", channel, "acked messages are lost", ledger.lost(set(read_ids))),
        *_report("R2", channel, "messages were never published", ledger.invented(read_ids)),
        *_report("R2", channel, "messages are stored twice", duplicated(read_ids)),
        *_report("R5", channel, "messages are before one acked earlier", _stale(invoked, read_ids)),
        *_report("R5", channel, "messages of one worker are out of order", ledger.reordered(read_ids)),
    ]


def _stale(invoked: Mapping[str, Publish], read_ids: list[str]) -> set[str]:
    """Return the messages that are stored before one that was already acked when they were sent."""
    smallest_return_ns: int | None = None
    stale = set()
    for unique_id in reversed(read_ids):
        publish = invoked.get(unique_id)
        if publish is None:
            continue
        if smallest_return_ns is not None and publish.invoked_ns > smallest_return_ns:
            stale.add(unique_id)
        if publish.outcome is Outcome.OK and publish.returned_ns is not None:
            smallest_return_ns = min(publish.returned_ns, smallest_return_ns or publish.returned_ns)
    return stale


def _report(invariant: str, channel: str, text: str, items: Collection[int] | Collection[str]) -> list[Violation]:
    """Return one violation with a few examples, or none if there are no `items`."""
    shown = ", ".join(map(str, sorted(items)[:SHOWN_EXAMPLES])) + (", …" if len(items) > SHOWN_EXAMPLES else "")
    return [Violation(invariant, channel, f"{len(items)} {text}: {shown}")] if items else []


def _summarise(recording: Recording, found: Iterable[tuple[str, str]]) -> list[Violation]:
    """Return one violation for each invariant, with a few examples."""
    by_invariant: dict[str, list[str]] = {}
    for invariant, text in found:
        by_invariant.setdefault(invariant, []).append(text)
    return [
        Violation(invariant, recording.channel, f"{recording.name}: {len(texts)} times: {'; '.join(texts[:3])}")
        for invariant, texts in sorted(by_invariant.items())
    ]


class _Reference:
    """Replays the events of one recording, and checks each delivery against the earlier events."""

    def __init__(self, recording: Recording, conditions: Conditions) -> None:
        self._recording = recording
        self._calm = conditions.calm
        self._holds_back = conditions.holds_back
        self._resets_counts = conditions.resets_counts
        self._slack_ns = conditions.slack_ns
        self._stored = conditions.stored.get(recording.channel, ())
        self._opened_ns: dict[str, int] = {}
        self._leaving_ns: dict[str, int] = {}
        self._ended_ns: dict[str, int] = {}
        self._last: dict[int, Received] = {}
        self._first_unflagged: dict[int, Received] = {}
        self._highest_new: dict[str, Received] = {}
        self._highest = recording.start_sequence - 1
        self._previous_ns: int | None = None
        self._deferral_ns = conditions.deferral_ns
        self._surely_acked_ns: dict[int, int] = {}
        self._requests: dict[int, list[Requested]] = defaultdict(list)
        self._nak_ns: dict[int, int] = {}
        self._held: set[int] = set()
        self._released = {*range(recording.first_kept), *(seq for seq, _ in recording.dead_letters)}
        """The messages that the server may no longer count as pending."""

    def replay(self, stored: Mapping[int, str]) -> Iterator[tuple[str, str]]:
        """Yield the invariant and text of each violation. `stored` has the channel's unique IDs by sequence."""
        if missing := [seq for seq in self._recording.missing(max(stored, default=0)) if not self._was_cut_off(seq)]:
            yield "R10", f"{len(missing)} messages never came, first {missing[:SHOWN_EXAMPLES]}"
        for (seq, unique_id), count in Counter(self._recording.dead_letters).items():
            if count > 1 or stored.get(seq) != unique_id:
                yield "B277", f"sequence {seq} is {stored.get(seq)!r}, and has {count} dead letters with {unique_id!r}"
        for event in self._recording.events:
            match event:
                case Opened():
                    self._opened_ns[event.member] = event.at_ns
                    self._previous_ns = self._previous_ns or event.at_ns
                case Received():
                    if stored.get(event.sequence) != event.unique_id:
                        yield "R4", f"sequence {event.sequence} came as {event.unique_id!r}, which is not stored there"
                    yield from self._check_flag(event)
                    yield from self._check_end(event)
                    yield from self._check_new(event)
                    yield from self._check_again(event)
                    yield from self._check_requested(event)
                    self._note(event)
                case Requested():
                    self._request(event)
                case Acked():
                    self._ack(event)
                case Leaving():
                    self._leaving_ns[event.member] = event.at_ns
                case Ended():
                    self._ended_ns[event.member] = event.at_ns
                case _:
                    assert_never(event)
        yield from self._check_withheld()

    def _check_withheld(self) -> Iterator[tuple[str, str]]:
        """Check that no message was held back until a limit removed it, although the window had room."""
        recording, slack_ns = self._recording, self._slack_ns
        ahead: list[int] = []  # the earlier messages that may have been sent
        for seq in range(recording.start_sequence, recording.first_kept):
            if seq in recording.hidden:
                continue
            times = [] if seq in recording.seen else [at_ns for at_ns, stored in self._stored if seq in stored]
            for at_ns in (one for one in times if one + slack_ns <= times[-1] and self._is_listening(one)):
                held = sum(self._surely_acked_ns.get(one, at_ns + 1) > at_ns for one in ahead)
                if held < recording.max_in_flight:
                    yield "B465", f"sequence {seq} never came, although only {held} were unacked at {at_ns}"
                    break
            if seq in recording.seen or self._may_be_lost(seq):
                ahead.append(seq)

    def _is_listening(self, at_ns: int) -> bool:
        """Whether a subscriber stayed subscribed, and there was no fault, for `slack_ns` from this time on."""
        end_ns = at_ns + self._slack_ns
        return self._calm.covers(at_ns, end_ns) and any(
            opened_ns <= at_ns and end_ns <= self._leaving_ns.get(member, end_ns)
            for member, opened_ns in self._opened_ns.items()
        )

    def _may_be_lost(self, seq: int) -> bool:
        """Whether there was a fault while the message may have been in its channel."""
        begin_ns = max((at_ns for at_ns, stored in self._stored if stored.stop <= seq), default=0)
        end_ns = min((at_ns for at_ns, stored in self._stored if seq < stored.start), default=2**63)
        return not self._calm.covers(begin_ns, end_ns)

    def _was_cut_off(self, seq: int) -> bool:
        """Whether a fault may have lost the message's only delivery attempt, so that it became a dead letter."""
        end_ns = self._recording.only_attempts.get(seq)
        return end_ns is not None and not self._calm.covers(end_ns - self._recording.ack_wait_ns, end_ns)

    def _note(self, event: Received) -> None:
        self._last[event.sequence] = event
        self._highest = max(self._highest, event.sequence)
        self._previous_ns = event.at_ns
        if event.sequence not in self._released:
            self._held.add(event.sequence)
        if not event.redelivered:
            self._first_unflagged.setdefault(event.sequence, event)
            highest = self._highest_new.get(event.member)
            if highest is None or event.sequence > highest.sequence:
                self._highest_new[event.member] = event

    def _ack(self, event: Acked) -> None:
        self._held.discard(event.sequence)
        self._released.add(event.sequence)
        # A new leader ignores the ack of a message whose delivery its predecessor had not logged.
        since_ns = self._last.get(event.sequence, event).at_ns - self._slack_ns
        logged_ns = event.at_ns + self._deferral_ns + self._slack_ns
        if event.member not in self._ended_ns and self._calm.covers(since_ns, logged_ns):
            self._surely_acked_ns.setdefault(event.sequence, event.at_ns)

    def _request(self, event: Requested) -> None:
        if event.outcome is Outcome.ERROR:
            return
        self._requests[event.sequence].append(event)
        if event.action == "nak":
            self._nak_ns[event.sequence] = event.at_ns
        elif event.action == "term":
            self._held.discard(event.sequence)
            self._released.add(event.sequence)

    def _check_requested(self, event: Received) -> Iterator[tuple[str, str]]:
        """Check a delivery against the confirmed requests that no other request can have replaced."""
        sent_ns = event.sent_ns or event.at_ns
        requests = [one for one in self._requests.get(event.sequence, ()) if one.at_ns <= sent_ns]
        for request in requests:
            rivals = [one for one in requests if one is request or one.may_override(request)]
            is_confirmed = request.outcome is Outcome.OK and request.replied_ns < sent_ns
            if is_confirmed and all(self._forbids(one, request, sent_ns) for one in rivals):
                rule = {"in_progress": "B461", "nak": "B462", "term": "B463"}[request.action]
                yield rule, f"sequence {event.sequence} was sent at {sent_ns}, despite {request}"

    def _forbids(self, request: Requested, confirmed: Requested, sent_ns: int) -> bool:
        """Whether a request rules out a delivery. Only a replicated NAK delay outlasts its subscription (B464)."""
        if sent_ns >= request.due_ns - DUE_SLACK_NS:
            return False
        has_left = self._leaving_ns.get(request.member, sent_ns + 1) <= sent_ns
        if request.action == "in_progress" and has_left:
            return False
        if request.action != "term":
            return True  # due times are replicated (B464)
        return self._calm.covers(min(request.at_ns, confirmed.at_ns) - self._slack_ns, sent_ns)

    def _check_flag(self, event: Received) -> Iterator[tuple[str, str]]:
        if event.redelivered != (event.count > 0):
            yield "R16", f"sequence {event.sequence}: redelivered={event.redelivered} with count {event.count}"

    def _check_end(self, event: Received) -> Iterator[tuple[str, str]]:
        ended_ns = self._ended_ns.get(event.member)
        if ended_ns is None:
            return
        # Only deliveries sent after the end count. Without faults, earlier ones arrive before the response.
        if self._calm.covers(max(ended_ns, event.at_ns - 2 * self._slack_ns), event.at_ns):
            late_ms = (event.at_ns - ended_ns) / 1e6
            yield "R15", f"sequence {event.sequence} came to {event.member} {late_ms:.0f} ms after its end"

    def _check_new(self, event: Received) -> Iterator[tuple[str, str]]:
        """Check a message that has no redelivered flag."""
        if event.redelivered:
            return
        recording, seq = self._recording, event.sequence
        before = self._first_unflagged.get(seq)
        if before is not None:
            invariant = "R13" if recording.kind is Kind.GROUP and before.member != event.member else "R16"
            yield invariant, f"sequence {seq} came unflagged to {before.member} and to {event.member}"
        last = self._last.get(seq)
        # A redelivery to a nearby queue member can overtake the first delivery to a distant one.
        is_overtaken = last is not None and last.member != event.member and event.sent_ns < last.sent_ns
        if before is None and last is not None and not is_overtaken and self._is_ordered(last.at_ns, event.at_ns):
            yield "R16", f"sequence {seq} came unflagged to {event.member} after a redelivery to {last.member}"
        highest = self._highest_new.get(event.member)
        is_lower = highest is not None and seq < highest.sequence
        if highest is not None and is_lower and self._is_ordered(highest.at_ns, event.at_ns):
            yield "R9", f"new message {seq} came to {event.member} after {highest.sequence}"
        if recording.kind is Kind.GROUP:
            return  # the members share the sequences, so gaps and windows cannot be checked here
        if (
            self._previous_ns is not None
            and seq > max(self._highest + 1, recording.first_kept)
            and self._calm.covers(self._previous_ns - self._slack_ns, event.at_ns)
        ):
            yield "R9", f"new message {seq} came to {event.member} after {self._highest}: skipped"
        held = len(self._held | {seq})
        if held > recording.max_in_flight and self._calm.covers(event.at_ns - recording.ack_wait_ns, event.at_ns):
            yield "R14", f"new message {seq} came to {event.member} with {held} unacked of {recording.max_in_flight}"

    def _check_again(self, event: Received) -> Iterator[tuple[str, str]]:
        """Check a message that was delivered before."""
        acked_ns = self._surely_acked_ns.get(event.sequence)
        if acked_ns is not None and event.at_ns > acked_ns + 2 * self._slack_ns:
            is_resumed = self._opened_ns.get(event.member, 0) > acked_ns
            late_ms = (event.at_ns - acked_ns) / 1e6
            text = f"sequence {event.sequence} came to {event.member} {late_ms:.0f} ms after its ack"
            yield "R12" if is_resumed else "R11", text
        last = self._last.get(event.sequence)
        if last is None or not event.redelivered or not self._calm.covers(last.at_ns - self._slack_ns, event.at_ns):
            return
        if event.count <= last.count and not self._resets_counts:
            yield "R16", f"sequence {event.sequence}: count {event.count} after {last.count}"
        if event.sequence in self._nak_ns and self._nak_ns[event.sequence] >= last.at_ns - self._slack_ns:
            return
        is_due_ns = last.at_ns + self._recording.ack_wait_ns - self._slack_ns // 2
        if self._recording.kind is not Kind.GROUP and last.member == event.member and event.at_ns < is_due_ns:
            early_ms = (event.at_ns - last.at_ns) / 1e6
            yield "R14", f"sequence {event.sequence} came again to {event.member} after {early_ms:.0f} ms"

    def _is_ordered(self, start_ns: int, end_ns: int) -> bool:
        """Whether messages sent during this period must arrive in order."""
        return not self._holds_back or self._calm.covers(start_ns, end_ns)
