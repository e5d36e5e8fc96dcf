"""Counts the attempts of every message by the rules of the manual, on channels with `max_deliveries`.

- A NAK is an attempt.
- An expired ack wait is an attempt if the message was its subscriber's oldest pending one for that whole time, or if
  the subscriber has acknowledged a later one. Messages that wait for a retry are ignored.
- An ack, NAK or in-progress request restarts the ack wait of the deliveries behind it.
- Outages and server restarts do not count. An undetected network failure can cost one attempt.
- A delivery before the end of a pause does not count, unless it had failed before the pause began (B501).
- A message whose subscriber is lost twice is redelivered alone. Only then does a crash count.
- A queue member's clean close counts only if it joined under this leader, and after the last one that counted (B455).

The count uses the real fate of clients and deliveries, and none of the server's conclusions. Where the rules leave a
choice, it is a range. A dead letter needs `max_deliveries` *possible* attempts, and no delivery may follow that many
*certain* ones (B276).
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from tests.model.rules import SLACK_NS, Condition, DisagreementError, latest_expiry

Place = tuple[str, str, str]
"""The channel, durable name and queue group that a dead letter names."""

TRIAL_NS: Final = 500_000_000
"""A trial needs a sign of life within this time (B455)."""


@dataclass(eq=False)
class Listener:
    """An online subscription and the deliveries that it holds."""

    client_id: str
    place: Place
    ack_wait_ns: int
    held: dict[int, Delivery] = field(default_factory=dict)
    first: dict[int, int] = field(default_factory=dict)
    """The number of the first delivery of each sequence to this subscriber."""
    recent: dict[int, int] = field(default_factory=dict)
    """Like `first`, without what the server may have forgotten after an outage, a restart or a change of holder."""
    highest_before: dict[int, int] = field(default_factory=dict)
    """For each key of `recent`, the highest sequence known then. The server may mistake lower ones for old copies."""
    maybe_passed: set[int] = field(default_factory=set)
    """The sequences for which a later message has been acknowledged, according to `first` or `recent`."""
    passed: set[int] = field(default_factory=set)
    """The sequences for which a later message has been acknowledged, according to both `first` and `recent`."""
    highest_acked: int = 0
    maybe_received: int = 0
    """The highest sequence at the last restart. A new leader does not know which ones the subscriber has received."""
    joined_ns: int = 0

    def release(self, seq: int) -> None:
        self.recent.pop(seq, None)
        self.passed.discard(seq)


@dataclass
class Delivery:
    """The latest delivery of a pending message, which counts as at most one attempt (B462)."""

    listener: Listener
    number: int
    wait_ns: int
    """The ack wait, or a backoff that may replace it and is shorter (B275)."""
    earliest_start_ns: int
    latest_start_ns: int
    """The range of times at which its ack wait last started."""
    sent_ns: int = 0
    """The time of sending, or 0 if the subscriber sent a request for an inherited message before receiving it."""
    is_alone: bool = False
    """No other message was in flight to the client at the same time."""
    is_clear: bool = False
    """Nothing has happened that the server could take for an outage."""
    is_void: bool = False
    """The server has certainly noticed an outage."""
    is_interrupted: bool = False
    """The server may regard the subscriber as lost (B454)."""
    is_closed: bool = False
    """Nothing but a queue member's clean close has interrupted it."""
    is_passed: bool = False
    """A later message was certainly acknowledged before the ack wait expired."""
    is_overtaken: bool = False
    """Whether a message that was first sent after this delivery has been acknowledged (B461)."""
    is_rejected: bool = False
    """The message is waiting for a NAK delay to end."""
    was_rejected: bool = False
    may_count: bool = False
    second_ns: int = 0
    """Until this time, the subscriber certainly had an older pending message."""
    maybe_second_ns: int = 0
    """Until this time, the subscriber may have had an older pending message."""

    @property
    def earliest_ns(self) -> int:
        """The earliest time at which its ack wait expires."""
        return self.earliest_start_ns + self.wait_ns - 2 * SLACK_NS  # the deadline and a sign of life may be early

    @property
    def latest_ns(self) -> int:
        """The latest time at which its ack wait expires."""
        return latest_expiry(self.latest_start_ns, self.listener.ack_wait_ns) + SLACK_NS

    def is_in_flight(self, now_ns: int) -> bool:
        return now_ns < self.earliest_ns and not (self.is_void or self.is_rejected)


@dataclass
class Tally:
    """The attempts and interruptions of one message in one subscription or queue group."""

    possible: int = 0
    certain_ns: list[int] = field(default_factory=list)
    """The time of each certain attempt."""
    losses: int = 0
    """How often its subscriber may have been lost."""
    closed_ns: int = 0
    """The time of the last clean close in `possible`. Counting each as early as allowed gives the highest total."""
    is_orphan: bool = False
    """The message may be pending without a delivery, because its subscriber or the server has been replaced."""
    is_excused: bool = False
    """Its service has been paused since the latest delivery."""


class Attempts:
    """Counts the attempts in every subscription and queue group. Call `advance` before recording an event."""

    def __init__(self, max_deliveries: int, *, is_enabled: bool = True) -> None:
        self._limit, self._is_enabled = max_deliveries, is_enabled
        self._now_ns = self._restarted_ns = 0
        self._numbers = count()
        self._tallies: dict[Place, dict[int, Tally]] = defaultdict(lambda: defaultdict(Tally))
        self._listeners: dict[str, Listener] = {}
        """The listeners, keyed by inbox."""
        self._down_since: dict[str, int] = {}
        """The time at which each crashed or disconnected client went down, keyed by client ID."""

    def advance(self, now_ns: int) -> None:
        """Note which messages were the oldest since the last event, and whose ack waits may have expired."""
        if now_ns == self._now_ns:
            return
        self._now_ns = now_ns
        for listener in self._listeners.values():
            orphans = (seq for seq, tally in self._tallies[listener.place].items() if tally.is_orphan)
            first_orphan, second_ns, maybe_second_ns = min(orphans, default=2**64), 0, 0
            for seq, one in sorted(listener.held.items()):
                one.second_ns = max(one.second_ns, second_ns)
                one.maybe_second_ns = max(one.maybe_second_ns, now_ns if first_orphan < seq else maybe_second_ns)
                if one.is_rejected:
                    continue
                maybe_second_ns = max(maybe_second_ns, min(now_ns, one.latest_ns) if one.is_clear else now_ns)
                if one.is_void:
                    continue
                second_ns = max(second_ns, min(now_ns, one.earliest_ns))
                is_excused = self._tallies[listener.place][seq].is_excused
                if now_ns >= one.earliest_ns and listener.client_id not in self._down_since and not is_excused:
                    was_oldest = one.second_ns <= now_ns - one.wait_ns + 2 * SLACK_NS
                    one.may_count |= was_oldest or seq in listener.maybe_passed

    def may_be_last(self, place: Place, seq: int) -> bool:
        """Whether the latest delivery may be the last attempt."""
        return 0 < self._limit <= self._tallies[place][seq].possible + 1

    def may_be_suspect(self, place: Place, seq: int) -> bool:
        """Whether a queue group's message may have been interrupted twice (B454)."""
        return self._limit > 0 and self._tallies[place][seq].losses >= 2

    def is_exhausted(self, place: Place, seq: int) -> bool:
        """Whether the message has certainly had its last attempt."""
        return 0 < self._limit <= len(self._tallies[place][seq].certain_ns)

    # ---- subscribers and outages

    def created(self, place: Place) -> None:
        """Record a new subscription or queue group, which may reuse the name of an earlier one."""
        self._tallies.pop(place, None)

    def subscribed(self, inbox: str, listener: Listener) -> None:
        if self._is_enabled:
            self._listeners[inbox] = listener
            listener.joined_ns = self._now_ns

    def ended(self, inbox: str, *, is_clean: bool = False) -> None:
        if (listener := self._listeners.pop(inbox, None)) is not None:
            for one in listener.held.values():
                one.is_closed = is_clean and bool(listener.place[2]) and not one.is_interrupted
                one.is_interrupted = True
            for tally in self._tallies[listener.place].values():
                tally.losses += tally.is_orphan
            self._abandon(listener)

    def changed(self, client_id: str, condition: Condition) -> None:
        """Record the true condition of a client, which the server may or may not notice."""
        if condition is not Condition.UP:
            self.blur(client_id, is_lost=True)
        if condition.is_receiving:
            self._down_since.pop(client_id, None)
        else:
            self._down_since.setdefault(client_id, self._now_ns)

    def blur(self, client_id: str = "", *, is_lost: bool = False) -> None:
        """Record that the server may have noticed an outage of this client, or by default of all clients."""
        for listener in self._of(client_id):
            listener.recent.clear()
            listener.passed.clear()
            for one in listener.held.values():
                one.is_clear = False
                one.is_interrupted |= is_lost

    def outage(self, client_id: str = "") -> None:
        """Record that the server has certainly noticed an outage of this client, or by default of its own."""
        self.blur(client_id)
        for listener in self._of(client_id):
            for one in listener.held.values():
                one.is_void |= one.sent_ns < self._now_ns

    def replaced(self, successor: str) -> None:
        """Record that a queue member takes over from the active one, whose deliveries may end early (B482)."""
        for inbox, listener in self._listeners.items():
            if inbox != successor and listener.place == self._listeners[successor].place:
                for one in listener.held.values():
                    one.is_interrupted = True
                    one.is_clear &= self._now_ns >= one.latest_ns or self._is_expiring(one)

    def _is_expiring(self, one: Delivery) -> bool:
        """Whether a full ack wait has passed since the delivery, and nothing has restarted it."""
        return one.sent_ns == one.latest_start_ns <= self._now_ns - one.listener.ack_wait_ns

    def restarted(self, certain_ns: int, now_ns: int) -> None:
        """Record a new leader. Attempts since `certain_ns` may be missing from the log (B279)."""
        self._restarted_ns = now_ns
        for listener in self._listeners.values():
            self._abandon(listener)
            listener.maybe_received = max(self._tallies[listener.place], default=0)
        for tallies in self._tallies.values():
            for tally in tallies.values():
                tally.certain_ns = [at_ns for at_ns in tally.certain_ns if at_ns < certain_ns]

    # ---- the operator

    def excuse(self, place: Place) -> None:
        """Record a pause. No delivery so far can become an attempt, unless it may be one already (B501)."""
        for tally in self._tallies[place].values():
            tally.is_excused = True
        for listener in (one for one in self._listeners.values() if one.place == place):
            # As after an outage, the ack of a later message need not count against the ones that were pending.
            listener.recent.clear()
            listener.passed.clear()
            for one in listener.held.values():
                one.is_clear = False
                one.is_alone &= one.is_interrupted  # the pause ends a trial that has not failed

    def raise_limit(self, max_deliveries: int) -> None:
        self._limit = max_deliveries

    # ---- deliveries

    def sent(self, inbox: str, seq: int, condition: Condition, backoff_ns: int = 0) -> None:
        """Record a delivery to a client in this condition. Raises if the message has had its last attempt."""
        if not self._is_enabled:
            return
        listener, now_ns = self._listeners[inbox], self._now_ns
        tally = self._tallies[listener.place][seq]
        if (last := self._close(listener.place, seq)) is not None:
            whole_wait_ns = last.earliest_start_ns + last.wait_ns - last.listener.ack_wait_ns
            has_failed = last.is_passed or last.maybe_second_ns <= whole_wait_ns
            if last.is_clear and has_failed and not last.was_rejected:
                tally.certain_ns.append(now_ns)
            if last.listener is not listener:
                last.listener.release(seq)
        if self.is_exhausted(listener.place, seq):
            raise DisagreementError(f"B276 {inbox} got {seq} at {now_ns}, after the attempts at {tally.certain_ns}")
        if tally.is_excused:  # the NAKs of an outage do not show how far the subscriber is with the new deliveries
            listener.maybe_passed.discard(seq)
        tally.is_excused = False
        held = (one for other in self._of(listener.client_id) for one in other.held.values())
        others = [one for one in held if one.is_in_flight(now_ns)]
        for one in others:
            one.is_alone = False
        one = self._open(listener, seq)
        one.sent_ns, one.wait_ns = now_ns, min(one.wait_ns, backoff_ns or one.wait_ns)
        one.maybe_second_ns = max(
            one.maybe_second_ns, last.maybe_second_ns if last and last.listener is listener else now_ns
        )
        for higher in (other for other_seq, other in listener.held.items() if other_seq > seq):
            higher.maybe_second_ns = now_ns  # even if its ack wait expires at this very moment
        down_ns = now_ns - self._down_since.get(listener.client_id, now_ns)
        one.is_alone = not others and down_ns <= TRIAL_NS and not condition.is_reported
        one.is_clear, one.is_interrupted = condition is Condition.UP, condition is not Condition.UP
        one.is_void, one.is_passed = condition.is_reported, seq in listener.passed
        listener.first.setdefault(seq, one.number)
        if listener.recent.setdefault(seq, one.number) == one.number:
            listener.highest_before[seq] = max(listener.highest_acked, listener.maybe_received, *listener.first)

    def restart_behind(self, inbox: str, seq: int, jobs: Sequence[int] = ()) -> dict[int, int]:
        """Restart ack waits, because the subscriber sends an ack or a request for `seq`.

        Returns each sequence whose ack wait may have restarted, with the earliest time at which it now expires. After a
        redelivery, it is unknown which delivery the subscriber refers to. `jobs` are all the messages of an
        `in_progress` request, which stops restarting ack waits once later deliveries are acknowledged (B461).
        """
        if (listener := self._listeners.get(inbox)) is None:
            return {}
        own, restarted = listener.held.get(seq), {}
        if jobs and all(job in listener.held and listener.held[job].is_overtaken for job in jobs):
            return {}
        is_certain = not jobs or listener.highest_acked < min(jobs)
        for other_seq, one in listener.held.items():
            is_ahead = own and seq > listener.maybe_received and one.number < listener.first.get(seq, 0)
            if one is own or one.is_rejected or is_ahead:
                continue
            one.latest_start_ns = self._now_ns
            if (
                is_certain
                and own
                and own.sent_ns
                and one.sent_ns
                and one.number > own.number
                and one.is_in_flight(self._now_ns)
            ):
                one.earliest_start_ns = self._now_ns
            restarted[other_seq] = one.earliest_start_ns + one.wait_ns
        return restarted

    def claimed(self, inbox: str, seq: int) -> None:
        """Take the ack of a message that was only sent to others as the word that it has arrived here too (B458)."""
        if (listener := self._listeners.get(inbox)) is not None and seq not in listener.first:
            listener.first[seq] = next(self._numbers)

    def acked(self, inbox: str, seq: int) -> None:
        """Record an ack. The possible attempts are kept, because a server crash may undo the ack."""
        if (listener := self._listeners.get(inbox)) is not None:
            self._pass(listener, seq)
            if (last := self._close(listener.place, seq)) is not None:
                last.listener.release(seq)
            self._tallies[listener.place][seq].certain_ns.clear()

    def extended(self, inbox: str, seq: int) -> None:
        """Record an `in_progress` request. The delivery cannot fail until another ack wait has passed (B461)."""
        if (listener := self._listeners.get(inbox)) is not None:
            one = listener.held.get(seq) or self._open(listener, seq)
            one.earliest_start_ns = one.latest_start_ns = self._now_ns
            one.wait_ns, one.is_rejected, one.is_void = listener.ack_wait_ns, False, False

    def rejected(self, inbox: str, seq: int, *, is_final: bool) -> None:
        """Record a `nak`, which counts as an attempt (B462), or a `term`, which skips the remaining ones (B463)."""
        if (listener := self._listeners.get(inbox)) is None:
            return
        self._pass(listener, seq)
        tally, one = self._tallies[listener.place][seq], listener.held.get(seq)
        if one is not None and one.is_clear and not one.was_rejected:
            tally.certain_ns.append(self._now_ns)
        one = one or self._open(listener, seq)
        may_count = not tally.is_excused or one.may_count or one.is_alone
        tally.possible += self._limit if is_final else may_count and not one.was_rejected
        one.is_rejected = one.was_rejected = True

    def given_up(self, place: Place, seq: int) -> None:
        """Record a dead letter, and raise if the message cannot have used all its attempts."""
        self._close(place, seq)
        if (possible := self._tallies[place][seq].possible) < self._limit:
            raise DisagreementError(f"B453 {place} gave {seq} up after at most {possible} of {self._limit} attempts")

    def _of(self, client_id: str) -> list[Listener]:
        return [one for one in self._listeners.values() if client_id in ("", one.client_id)]

    def _pass(self, listener: Listener, later: int) -> None:
        """Record that the ack of `later` overtakes the messages that have lower sequences and were sent earlier."""
        listener.highest_acked = max(listener.highest_acked, later)
        for seq in (seq for seq in listener.first if seq < later):
            orders = [known.get(seq, 2**64) < known.get(later, -1) for known in (listener.first, listener.recent)]
            if any(orders):
                listener.maybe_passed.add(seq)
            is_certain = all(orders) and later in listener.held and later > listener.highest_before[seq]
            if is_certain and (one := listener.held.get(seq)) is not None:
                listener.passed.add(seq)
                one.is_overtaken |= one.number < listener.first[later]
                one.is_passed |= one.is_in_flight(self._now_ns)

    def _open(self, listener: Listener, seq: int) -> Delivery:
        one = Delivery(listener, next(self._numbers), listener.ack_wait_ns, self._now_ns, self._now_ns)
        one.maybe_second_ns = self._restarted_ns + listener.ack_wait_ns  # a crash may have undone older acks
        self._tallies[listener.place][seq].is_orphan = False
        listener.held[seq] = one
        return one

    def _abandon(self, listener: Listener) -> None:
        for seq in list(listener.held):
            self._close(listener.place, seq, listener)
            listener.release(seq)
            self._tallies[listener.place][seq].is_orphan = True

    def _close(self, place: Place, seq: int, holder: Listener | None = None) -> Delivery | None:
        """End the latest delivery of a message, count it if it may have been an attempt, and return it."""
        tally = self._tallies[place][seq]
        tally.is_orphan = False
        holder = holder or next((one for one in self._of("") if one.place == place and seq in one.held), None)
        if holder is None:
            return None
        one = holder.held.pop(seq)
        is_suspect = tally.losses >= (2 if place[2] else 1)  # B454: one loss can be enough for a plain durable
        is_failed_trial = is_suspect and one.is_alone and one.is_interrupted
        if is_failed_trial and one.is_closed:
            is_failed_trial = holder.joined_ns >= max(tally.closed_ns, self._restarted_ns)
            if is_failed_trial and not (one.may_count or one.was_rejected):
                tally.closed_ns = self._now_ns
        tally.possible += (one.may_count or is_failed_trial) and not one.was_rejected
        tally.losses += one.is_interrupted
        return one
