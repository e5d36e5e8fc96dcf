"""Keeps the state of each pending message that was not acknowledged in time, and its counts (B453, B454). Pure.

A message gets a `DeliveryHistory` when it is first due, interrupted or named in a request, so messages that are
acknowledged in time cost nothing. An ack ends any state.

An *attempt* is a failed delivery that counts towards `max_deliveries`. An *interruption* is a delivery whose subscriber
left or became unreachable. Repeated interruptions make a message a *suspect*, which may be crashing its subscribers,
and is delivered alone in a *trial*. Both counts are replicated as one integer, the *tally*.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum
from itertools import islice
from typing import Final

from server.broker.delivery.clients.subscriber import LONG_AGO_NS
from server.broker.delivery.redelivery.promises import stored_promise
from store.machine.state import Consumer

SUSPECT_AT: Final = 2
"""The number of interruptions that make a message a suspect. It exceeds 1 because most crashes have other causes."""

TALLY_PER_ATTEMPT: Final = 4
"""What one attempt adds to a tally. The two lowest bits hold the interruptions."""

TALLY_ATTEMPTS_MAX: Final = 2**14 - 1
"""The most attempts that a 16-bit tally can hold. Larger counts are replicated as this value."""


class PendingState(IntEnum):
    """What a pending message is waiting for. From DUE on, it is *idle*: no subscriber is expected to work on it."""

    IN_FLIGHT = 0
    """The message waits for an ack. Its deadline is the end of the ack wait."""
    UNCONFIRMED = 1
    """It waits for a sign of life, which shows whether the expired ack wait was an attempt. It has no deadline."""
    DUE = 2
    """It waits for its turn to be redelivered or given up. It has a deadline."""
    DELAYED = 3
    """It waits for the end of a NAK delay or a backoff, which is its deadline."""
    PARKED = 4
    """It waits for a trial, the end of other messages' trials, or an available subscriber. It has no deadline."""


TRANSITIONS: Final = {
    PendingState.IN_FLIGHT: {PendingState.UNCONFIRMED, PendingState.DUE},
    PendingState.UNCONFIRMED: {PendingState.IN_FLIGHT, PendingState.DUE},
    PendingState.DUE: {PendingState.IN_FLIGHT, PendingState.DELAYED, PendingState.PARKED},
    PendingState.DELAYED: {PendingState.IN_FLIGHT, PendingState.DUE},
    PendingState.PARKED: {PendingState.IN_FLIGHT, PendingState.DUE},
}
"""The states that can follow each state. Only a DUE message is redelivered. From every state, an in-progress request
leads to IN_FLIGHT, and a NAK or the departure of the holder leads to DUE."""


@dataclass(slots=True)
class DeliveryHistory:
    """The state and the deliveries of one pending message. Only `PendingMessages` changes it."""

    slot: int
    """The slot of the subscriber that holds the message."""
    attempts: int
    interruptions: int
    """The message's interruptions, up to SUSPECT_AT. Reset if a subscriber holds it for an ack wait and survives."""
    sent_ns: int
    """The time of the latest delivery or in-progress request."""
    followed_by: int
    """The holder received the sequences from this one on after the message's latest delivery."""
    passed_from: int
    """The holder received the sequences from this one on after its first copy of the message. 0 if it may have none."""
    has_failed: bool
    """Whether a live subscriber has left it unacknowledged, so that a redelivery starts a backoff (B275)."""
    pauses: int
    """The number of pauses that preceded the latest delivery. A later one excuses the delivery."""
    state: PendingState = PendingState.IN_FLIGHT
    is_counted: bool = False
    """Whether the latest delivery has counted as an attempt."""
    blamed_ns: int = LONG_AGO_NS
    """The time of the latest interruption that counted against the message (B455). It is not replicated."""

    @property
    def is_suspect(self) -> bool:
        return self.interruptions >= SUSPECT_AT


class PendingMessages:
    """The histories of one dispatcher's pending messages. Invariant: the totals agree with the histories."""

    __slots__ = ("_changed", "_counts", "_excused_to", "_pauses", "_record", "histories", "idle", "waiting_suspects")

    def __init__(self, record: Consumer, counts: dict[int, int]) -> None:
        """Share `counts`, the redelivery count of each sequence, with the ack window.

        Each history adds an entry to it, because the window reports acks to `forget` only while it has entries.
        """
        self.histories: dict[int, DeliveryHistory] = {}
        self.idle: Counter[int] = Counter()
        """The number of idle messages that each slot holds."""
        self.waiting_suspects = 0
        """The number of suspects that are DUE or PARKED."""
        self._record = record
        self._counts = counts
        self._changed: dict[int, None] = {}
        """The sequences whose tally has yet to be replicated."""
        self._pauses = 0
        """The number of calls of `excuse`."""
        self._excused_to = 0
        """The last sequence that was sent before the latest pause."""

    def excuse(self, last_sent: int) -> None:
        """Note a pause. No delivery so far, of the sequences up to `last_sent`, can become an attempt (B501)."""
        self._pauses += 1
        self._excused_to = last_sent

    def is_excused(self, history: DeliveryHistory) -> bool:
        """Return whether the message's latest delivery preceded a pause."""
        return history.pauses < self._pauses

    def ensure_history(self, seq: int, slot: int, sent_ns: int) -> DeliveryHistory:
        """Return the history of a pending message. If it has none, create one that is in flight since `sent_ns`."""
        history = self.histories.get(seq)
        if history is None:
            attempts, interruptions = divmod(self._record.tallies.at(seq), TALLY_PER_ATTEMPT)
            has_failed = bool(attempts or stored_promise(self._record, seq))
            history = DeliveryHistory(
                slot, attempts, interruptions, sent_ns, followed_by=seq + 1, passed_from=seq + 1, has_failed=has_failed,
                pauses=0 if seq <= self._excused_to else self._pauses,
            )  # fmt: skip
            self.histories[seq] = history
            self._counts.setdefault(seq, attempts)
        return history

    def enter(self, history: DeliveryHistory, state: PendingState) -> None:
        assert state is history.state or state in TRANSITIONS[history.state]
        self._add_to_totals(history, -1)
        history.state = state
        self._add_to_totals(history, 1)

    def leave(self, seqs: Iterable[int], state: PendingState, following: PendingState) -> list[int]:
        """Move those of `seqs` that are in `state` to `following`, and return them."""
        moved = []
        for seq in seqs:
            history = self.histories.get(seq)
            if history is not None and history.state is state:
                self.enter(history, following)
                moved.append(seq)
        return moved

    def failed(self, seq: int, *, is_attempt: bool) -> None:
        """Make a message DUE after a live subscriber has left it unacknowledged. It is then no longer a suspect."""
        self.histories[seq].has_failed = True
        self.count(seq, is_attempt=is_attempt, interruptions=-SUSPECT_AT)

    def lost(self, seq: int, slot: int, *, is_attempt: bool = False, interruptions: int = 0) -> None:
        """Make a message DUE in `slot`, after its delivery or its subscriber was lost."""
        self.histories[seq].passed_from = 0
        self.count(seq, slot, is_attempt=is_attempt, interruptions=interruptions)

    def blame(self, seq: int, now_ns: int) -> None:
        self.histories[seq].blamed_ns = now_ns

    def count(self, seq: int, slot: int | None = None, *, is_attempt: bool = False, interruptions: int = 0) -> None:
        """Make a message DUE, in a new `slot` if given, and add to its counts. One delivery is at most one attempt."""
        history = self.histories[seq]
        self._add_to_totals(history, -1)
        before = (history.attempts, history.interruptions)

        if is_attempt and not history.is_counted and not self.is_excused(history):
            history.attempts += 1
            history.is_counted = True
        history.interruptions = max(min(history.interruptions + interruptions, SUSPECT_AT), 0)
        if slot is not None:
            history.slot = slot
        history.state = PendingState.DUE

        self._add_to_totals(history, 1)
        if (history.attempts, history.interruptions) != before:
            self._changed[seq] = None

    def sent(self, seq: int, slot: int, followed_by: int, now_ns: int) -> DeliveryHistory:
        """Record the redelivery of a DUE message to the subscriber in `slot`."""
        history = self.histories[seq]
        assert history.state is PendingState.DUE
        self.extended(history, now_ns)
        # A delivery after a pause also counts as the holder's first copy. Otherwise the NAKs of later messages during
        # the outage would make it an attempt, even if it only waits in the buffer (B501).
        if slot != history.slot or not history.passed_from or self.is_excused(history):
            history.passed_from = followed_by
        history.slot = slot
        history.followed_by = followed_by
        history.is_counted = False
        history.pauses = self._pauses
        return history

    def extended(self, history: DeliveryHistory, now_ns: int) -> None:
        """Start a new ack wait of the message's latest delivery."""
        self.enter(history, PendingState.IN_FLIGHT)
        history.sent_ns = now_ns

    def forget(self, seq: int) -> None:
        if (history := self.histories.pop(seq, None)) is not None:
            self._add_to_totals(history, -1)
            self._changed.pop(seq, None)

    def _add_to_totals(self, history: DeliveryHistory, sign: int) -> None:
        """Add a message to `idle` and `waiting_suspects` where it counts, or with a `sign` of -1, subtract it."""
        if history.state >= PendingState.DUE:
            self.idle[history.slot] += sign
            if history.interruptions >= SUSPECT_AT and history.state is not PendingState.DELAYED:
                self.waiting_suspects += sign

    @property
    def has_unreported(self) -> bool:
        return bool(self._changed)

    def take_tallies(self, limit: int) -> tuple[tuple[int, int], ...]:
        """Return up to `limit` changed `(sequence, tally)` pairs for replication, and mark them as unchanged.

        The most recent changes come first, because a subscription that is closing gets only one more update in the log.
        """
        seqs = list(islice(reversed(self._changed), limit))
        tallies = []
        for seq in seqs:
            del self._changed[seq]
            history = self.histories[seq]
            attempts = min(history.attempts, TALLY_ATTEMPTS_MAX)
            tallies.append((seq, attempts * TALLY_PER_ATTEMPT + history.interruptions))
        return tuple(tallies)
