"""Checks that a message is dead-lettered only after `max_deliveries` chances to process it (B276, B453 to B455).

The check uses the real fate of clients and deliveries, and none of the server's conclusions. A delivery is a *chance*
if it was received, and either the subscriber was still reachable when the ack wait ended, or it was lost with nothing
else in flight.

Two kinds of lost delivery also count, because no server can distinguish them from received ones. Both need a connection
that breaks without NATS noticing: the connection is restored before any probe is lost, or it breaks just before a
trial.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from tests.model.rules import SLACK_NS, Condition, DisagreementError

Place = tuple[str, str, str]
"""The channel, durable name and queue group that a dead letter names."""

TRIAL_NS: Final = 500_000_000
"""A trial needs a sign of life within this time (B455)."""


@dataclass
class Listener:
    """One online subscription."""

    client_id: str
    place: Place
    ack_wait_ns: int


@dataclass
class Delivery:
    """The latest delivery of a message, until it is known whether that was a chance."""

    listener: Listener
    due_ns: int
    is_received: bool
    is_alone: bool
    """No other message was in flight to the client at the same time."""
    is_interrupted: bool = False
    is_known_lost: bool = False
    """It was not received, and a probe was lost in the same outage."""
    is_outlived: bool = False
    """The subscriber was reachable at or after `due_ns`."""

    def is_in_flight(self, now_ns: int) -> bool:
        return now_ns < self.due_ns and not self.is_known_lost


@dataclass
class Attempts:
    """The chances that every subscription and queue group had with every message."""

    max_deliveries: int
    chances: Counter[tuple[Place, int]] = field(default_factory=Counter)
    _listeners: dict[str, Listener] = field(default_factory=dict)
    """The listeners, keyed by inbox."""
    _open: dict[tuple[Place, int], Delivery] = field(default_factory=dict)
    _rejected: set[tuple[Place, int]] = field(default_factory=set)
    """The messages for whose latest delivery this leader has received a `nak`."""
    _down_since: dict[str, int] = field(default_factory=dict)
    """The time at which each crashed or disconnected client went down, keyed by client ID."""
    _missed_probe: set[str] = field(default_factory=set)
    """The clients that have missed a probe of this leader since they were cut off."""

    def created(self, place: Place) -> None:
        """Record a new subscription or queue group, which may reuse the name of an earlier one."""
        self.chances = Counter({key: count for key, count in self.chances.items() if key[0] != place})

    def subscribed(self, inbox: str, listener: Listener) -> None:
        self._listeners[inbox] = listener

    def ended(self, inbox: str, now_ns: int) -> None:
        listener = self._listeners.pop(inbox)
        for key, one in list(self._open.items()):
            if one.listener is listener:
                one.is_interrupted = True
                self._close(key, now_ns)

    def changed(self, client_id: str, condition: Condition, now_ns: int) -> None:
        """Record that a client crashed, disconnected or reconnected."""
        for one in self._open.values():
            if one.listener.client_id == client_id:
                self._look(one, now_ns)
                one.is_interrupted |= not condition.is_receiving
                if not one.is_received and client_id in self._missed_probe:
                    one.is_known_lost = True
        if condition.is_receiving:
            self._down_since.pop(client_id, None)
            self._missed_probe.discard(client_id)
        else:
            self._down_since.setdefault(client_id, now_ns)

    def missed_probe(self, client_id: str) -> None:
        if client_id in self._down_since:
            self._missed_probe.add(client_id)

    def restarted(self, now_ns: int) -> None:
        """Record a leader change. A delivery that is in flight does not count as a chance (B279)."""
        for key in list(self._open):
            self._close(key, now_ns)
        self._missed_probe.clear()
        self._rejected.clear()

    def sent(self, inbox: str, seq: int, condition: Condition, now_ns: int) -> None:
        """The server sent a message to a client in this condition."""
        if not self.max_deliveries:
            return
        listener = self._listeners[inbox]
        self._close((listener.place, seq), now_ns)
        self._rejected.discard((listener.place, seq))
        if condition.is_reported:
            return
        others = [
            one
            for one in self._open.values()
            if one.listener.client_id == listener.client_id and one.is_in_flight(now_ns)
        ]
        for one in others:
            one.is_alone = False
        down_ns = now_ns - self._down_since.get(listener.client_id, now_ns)
        self._open[listener.place, seq] = Delivery(
            listener,
            now_ns + listener.ack_wait_ns - 2 * SLACK_NS,  # the deadline and the sign of life may each be early
            is_received=condition.is_receiving,
            is_alone=not others and down_ns <= TRIAL_NS,
            is_interrupted=not condition.is_receiving,
        )

    def acked(self, place: Place, seq: int, now_ns: int) -> None:
        """The chances are kept, because a crash of the server may undo the ack."""
        self._close((place, seq), now_ns)

    def extended(self, place: Place, seq: int, now_ns: int) -> None:
        """B461: the delivery cannot fail before another ack wait has passed."""
        if (one := self._open.get((place, seq))) is not None:
            self._look(one, now_ns)
            one.due_ns = now_ns + one.listener.ack_wait_ns - 2 * SLACK_NS

    def rejected(self, place: Place, seq: int, *, is_final: bool) -> None:
        """A `nak` makes the delivery a chance (B462), and a `term` forgoes the remaining ones (B463)."""
        self._open.pop((place, seq), None)
        self.chances[place, seq] += self.max_deliveries if is_final else (place, seq) not in self._rejected
        self._rejected.add((place, seq))

    def given_up(self, place: Place, seq: int, now_ns: int) -> None:
        """Raises unless the message had all its chances."""
        self._close((place, seq), now_ns)
        if (count := self.chances[place, seq]) < self.max_deliveries:
            raise DisagreementError(f"B453 {place} gave {seq} up after {count} of {self.max_deliveries} attempts")

    def _look(self, one: Delivery, now_ns: int) -> None:
        if not one.is_known_lost and one.listener.client_id not in self._down_since:
            one.is_outlived |= now_ns >= one.due_ns

    def _close(self, key: tuple[Place, int], now_ns: int) -> None:
        one = self._open.pop(key, None)
        if one is not None:
            self._look(one, now_ns)
            self.chances[key] += one.is_outlived or (one.is_alone and one.is_interrupted)
