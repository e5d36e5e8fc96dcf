"""Counts the attempts and interruptions of each pending message, for `triage` (B453, B454). Pure.

The two counts are replicated as one integer, the *tally*. A message gets a `History`, which starts from the replicated
tally, when it is first due or interrupted, so messages that are acknowledged in time cost nothing. A message is *in
flight* until its latest delivery is known to have failed, and then *idle* until it is redelivered.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final

SUSPECT_AT: Final = 2
"""The number of interruptions that make a message a suspect. It exceeds 1 because most crashes have other causes."""

TALLY_ATTEMPTS_MAX: Final = 2**14 - 1
"""The most attempts that a 16-bit tally can hold. Larger counts are replicated as this value."""

IN_FLIGHT: Final = -1
"""Sentinel for `History.idle_at`: the message was sent, and it is not yet known whether that delivery failed."""


@dataclass(slots=True)
class History:
    """The delivery history of one pending message."""

    attempts: int
    """The number of deliveries that a subscriber could have processed but did not acknowledge."""
    interruptions: int
    """The message's interruptions, up to SUSPECT_AT. Reset if a subscriber holds it for an ack wait and survives."""
    sent_ns: int
    followed_by: int
    """The sequence of the first new message sent after this message's latest delivery. Subscribers process deliveries
    in order, so an ack of that sequence or a higher one shows that this delivery was processed."""
    excused: int = 0
    """The deliveries not counted as attempts, because a stalled subscriber may not have got to them yet."""
    idle_at: int = IN_FLIGHT
    """The slot that holds the message while it is idle, and otherwise IN_FLIGHT."""
    is_parked: bool = False
    """Whether redelivery waits for a probe, a trial or a free subscriber. The message then has no deadline."""

    @property
    def is_suspect(self) -> bool:
        return self.interruptions >= SUSPECT_AT


class Attempts:
    """The attempts and interruptions of one dispatcher's pending messages."""

    __slots__ = ("_changed", "_counts", "_tally_of", "histories", "idle", "idle_suspects")

    def __init__(self, tally_of: Callable[[int], int], counts: dict[int, int]) -> None:
        """Start without histories. `tally_of` returns the replicated tally of a sequence.

        `counts` maps sequences to the redelivery counts that clients see. Every message with a history is added to it,
        because an ack discards the message's history only if `counts` is not empty.
        """
        self.histories: dict[int, History] = {}
        self.idle: Counter[int] = Counter()
        """The number of idle messages that each slot holds."""
        self.idle_suspects = 0
        self._tally_of = tally_of
        self._counts = counts
        self._changed: dict[int, None] = {}

    def history_of(self, seq: int, sent_ns: int) -> History:
        """Return the history of a pending message. If it has none, create one that is in flight since `sent_ns`."""
        history = self.histories.get(seq)
        if history is None:
            attempts, interruptions = divmod(self._tally_of(seq), 4)
            history = self.histories[seq] = History(attempts, interruptions, sent_ns, seq + 1)
            self._counts.setdefault(seq, attempts)
        return history

    def is_in_flight(self, seq: int) -> bool:
        """Return whether the message has a history, and the outcome of its latest delivery is still unknown."""
        history = self.histories.get(seq)
        return history is not None and history.idle_at == IN_FLIGHT

    def settle(self, seq: int, slot: int, *, attempts: int = 0, interruptions: int = 0) -> None:
        """Mark a message as idle in `slot`, and add `attempts` and `interruptions` to its counts."""
        history = self.histories[seq]
        self._uncount(history)
        before = (history.attempts, history.interruptions)
        history.attempts += attempts
        history.interruptions = max(min(history.interruptions + interruptions, SUSPECT_AT), 0)
        history.idle_at, history.is_parked = slot, False
        self.idle[slot] += 1
        self.idle_suspects += history.is_suspect
        if (history.attempts, history.interruptions) != before:
            self._changed[seq] = None

    def sent(self, seq: int, next_seq: int, now_ns: int) -> None:
        """Mark the redelivered message `seq` as in flight. `next_seq` is the lowest sequence not yet sent at all."""
        history = self.history_of(seq, now_ns)
        self._uncount(history)
        history.idle_at, history.sent_ns, history.is_parked = IN_FLIGHT, now_ns, False
        history.followed_by = next_seq

    def forget(self, seq: int) -> None:
        history = self.histories.pop(seq, None)
        if history is not None:
            self._uncount(history)
            self._changed.pop(seq, None)

    def _uncount(self, history: History) -> None:
        if history.idle_at != IN_FLIGHT:
            self.idle[history.idle_at] -= 1
            self.idle_suspects -= history.is_suspect

    @property
    def unreported(self) -> int:
        """The number of messages whose tally has changed and has yet to be replicated."""
        return len(self._changed)

    def take_tallies(self, limit: int) -> tuple[tuple[int, int], ...]:
        """Return up to `limit` changed `(sequence, tally)` pairs for replication, and mark them as unchanged.

        The most recent changes come first, because a subscription that is closing gets only one more update in the log.
        """
        seqs = list(islice(reversed(self._changed), limit))
        for seq in seqs:
            del self._changed[seq]
        found = zip(seqs, map(self.histories.__getitem__, seqs), strict=True)
        return tuple(
            (seq, min(history.attempts, TALLY_ATTEMPTS_MAX) * 4 + history.interruptions) for seq, history in found
        )
