"""Simulated NATS for channel moves: interconnected servers, and the connections of processes to them.

Messages from one connection to another keep their order, but latency differs between routes. Subscriptions reach each
server after a delay. Messages in flight to a connection that breaks are lost.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final, NamedTuple

from tests.simulation.clock import VirtualTime

LOCAL_S: Final = 0.0002
"""The latency between a process and its NATS server, in seconds."""


class Wired(NamedTuple):
    """A message as a connection gets it."""

    sid: int
    subject: str
    reply: str
    payload: bytes
    sent_at: float
    is_unheard: bool = False
    """Whether this is a "no responders" reply."""


def matches(pattern: str, subject: str) -> bool:
    """Whether a subscription to `pattern` gets what is sent to `subject`."""
    if "*" not in pattern and not pattern.endswith(">"):
        return pattern == subject
    tokens, wanted = subject.split("."), pattern.split(".")
    if wanted[-1] == ">":
        wanted.pop()
        if len(tokens) <= len(wanted):
            return False
        tokens = tokens[: len(wanted)]
    return len(tokens) == len(wanted) and all(one in ("*", other) for one, other in zip(wanted, tokens, strict=True))


@dataclass(slots=True, eq=False)
class Wire:
    """A connection. `receive` gets its messages."""

    name: str
    server: int
    receive: Callable[[Wired], None]
    is_up: bool = True
    life: int = 0
    """The number of times that the connection has broken."""
    subjects: dict[int, tuple[str, float]] = field(default_factory=dict)
    """The subject and start time of each subscription, by ID."""
    arrivals: dict[str, float] = field(default_factory=dict)
    """The arrival time of the last message from each other connection."""


@dataclass(slots=True)
class Nats:
    """The whole NATS cluster. `spans` has the latency between each pair of servers, in seconds."""

    time: VirtualTime
    random: Random
    spans: list[list[float]]
    spike: float = 0.0
    """The probability that a message, and all that follow it, are delayed by up to `spike_s`."""
    spike_s: float = 0.0
    lags: dict[tuple[int, int], float] = field(default_factory=dict)
    """The current extra delay from one server to another, in seconds."""
    note: Callable[[str], None] | None = None
    """Called with each message that arrives."""
    wires: list[Wire] = field(default_factory=list)

    def connect(self, name: str, receive: Callable[[Wired], None], server: int | None = None) -> Wire:
        """A new connection to a server, or to any."""
        wire = Wire(name, self.random.randrange(len(self.spans)) if server is None else server, receive)
        self.wires.append(wire)
        return wire

    def close(self, wire: Wire) -> None:
        """The connection has ended for good."""
        self.cut(wire)
        self.wires.remove(wire)

    def cut(self, wire: Wire) -> None:
        """Break the connection and drop its messages in flight."""
        wire.is_up = False
        wire.life += 1

    def mend(self, wire: Wire) -> None:
        """Restore the connection and its subscriptions."""
        wire.is_up = True
        wire.subjects = {sid: (subject, self.time.now) for sid, (subject, _) in wire.subjects.items()}

    def subscribe(self, wire: Wire, sid: int, subject: str) -> None:
        """Subscribe. Other servers route messages to the subscription once they have learned of it."""
        wire.subjects[sid] = (subject, self.time.now)

    def publish(self, sender: Wire, subject: str, reply: str, payload: bytes) -> None:
        """Send a message to all subscribers."""
        if not sender.is_up:
            return
        now, is_heard = self.time.now, False
        for wire in self.wires:
            if not wire.is_up:
                continue
            span = self.spans[sender.server][wire.server]
            for sid, (pattern, since) in wire.subjects.items():
                if matches(pattern, subject) and since + span <= now:
                    is_heard = True
                    self._carry(sender, wire, span, Wired(sid, subject, reply, payload, now))
        if reply and not is_heard:
            for sid, (pattern, _) in sender.subjects.items():
                if matches(pattern, reply):
                    self._carry(sender, sender, 0.0, Wired(sid, reply, "", b"", now, is_unheard=True))

    def pong(self, wire: Wire, receive: Callable[[], None]) -> None:
        """Call `receive` when the server of `wire` has read all that was written there."""
        self.time.later(2 * LOCAL_S, self._answer, wire, wire.life, receive)

    def _answer(self, wire: Wire, life: int, receive: Callable[[], None]) -> None:
        if wire.life == life:
            receive()

    def _carry(self, sender: Wire, wire: Wire, span: float, message: Wired) -> None:
        takes = span + LOCAL_S * (1 + self.random.random()) + self.lags.get((sender.server, wire.server), 0.0)
        if self.random.random() < self.spike:
            takes += self.random.random() * self.spike_s
        arrives = max(self.time.now + takes, wire.arrivals.get(sender.name, 0.0))
        wire.arrivals[sender.name] = arrives
        self.time.at(arrives, self._arrive, wire, wire.life, message)

    def _arrive(self, wire: Wire, life: int, message: Wired) -> None:
        if wire.life == life and message.sid in wire.subjects:
            if self.note is not None:
                self.note(
                    f"{wire.name} gets {message.subject} {message.payload[:120]!r} for {message.reply or 'nobody'}"
                )
            wire.receive(message)
