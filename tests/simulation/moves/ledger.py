"""Records the events that clients observed, and checks them against docs/spec/reliability.md."""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from server.protocol.stan_pb2 import MsgProto
from tests.simulation.violation import ViolationError

PUBACK_MAX_S: Final = 1.0
"""Longest wait of a publisher without faults, seconds."""

PROGRESS_S: Final = 0.1
"""The maximum time until a delivery is recorded in the log, in seconds."""


@dataclass(slots=True)
class Publish:
    """One message. `number` counts those of its publisher in its channel."""

    channel: str
    publisher: str
    number: int
    sent_at: float
    is_acked: bool = False


@dataclass(slots=True)
class Reader:
    """The owner of a position in a channel: a subscription, a durable across resumes, or a queue group."""

    name: str
    channel: str
    is_group: bool = False
    is_lasting: bool = False
    """Whether this is a durable, which must eventually receive every message."""
    is_over: bool = False
    """Whether it was abandoned, so that no more deliveries are expected."""
    seen: dict[int, bool] = field(default_factory=dict)
    """The delivered sequences, and whether each was delivered as a new message."""
    newest: int = 0
    """The highest delivered sequence."""
    newest_sent_at: float = 0.0
    came_at: dict[int, float] = field(default_factory=dict)
    sent_at: dict[int, float] = field(default_factory=dict)
    left_at: float = 0.0
    """When the subscription, or a queue member, last ended. Its pending messages are then redelivered."""
    acked: dict[int, float] = field(default_factory=dict)
    """When the last ack was sent, or infinity if it may have been too late to count."""

    def came(self, seq: int, now: float, sent_at: float) -> None:
        """Record a delivery or redelivery."""
        self.came_at[seq] = now
        self.sent_at[seq] = sent_at
        if seq > self.newest:
            self.newest, self.newest_sent_at = seq, sent_at

    def leave(self, now: float, late_s: float) -> None:
        """Record the end of a subscription or queue member. Acks of the last `late_s` may arrive after it."""
        self.left_at = now
        self.acked = {seq: math.inf if at > now - late_s else at for seq, at in self.acked.items()}


@dataclass(slots=True)
class Ledger:
    """The client-side record of one simulation. `is_calm` means no faults, and therefore stronger guarantees.

    `late_s` is the maximum extra delay of a message, during which messages on other routes may overtake it.
    """

    now: Callable[[], float]
    is_calm: bool
    late_s: float
    trace: list[str] | None = None
    violation: ViolationError | None = None
    published: dict[bytes, Publish] = field(default_factory=dict)
    content: dict[tuple[str, int], bytes] = field(default_factory=dict)
    """The messages that subscribers received, by channel and sequence."""
    readers: list[Reader] = field(default_factory=list)
    troubles: int = 0
    """The active faults that may lose acks."""
    trouble_at: float = 0.0
    """When the last such fault ended."""
    ends: list[float] = field(default_factory=list)
    """When leaders ended."""
    ack_slack_s: float = 0.5
    """How long an acknowledgement may take to count."""
    news_at: float = 0.0
    """When a reader last got a message that it lacked."""
    ack_count: int = 0
    delivery_count: int = 0
    redelivery_count: int = 0
    slowest_s: float = 0.0
    """The longest wait for a PubAck."""

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        if self.trace is not None:
            self.trace.append(f"{self.now():.6f} {text}")

    def fail(self, rule: str, text: str) -> None:
        """Record a violation. Only the first one is reported."""
        self.note(f"VIOLATION {rule}: {text}")
        if self.violation is None:
            self.violation = ViolationError(rule, f"{text} at {self.now():.6f}")

    def refused(self, who: str, text: str) -> None:
        """A client got an error, or no answer in time."""
        self.note(f"{who}: {text}")
        if self.is_calm:
            self.fail("R19", f"{who}: {text}")

    # ---- publishers

    def publishes(self, payload: bytes, publish: Publish) -> None:
        """Record an outgoing publish."""
        self.published[payload] = publish

    def acked(self, payload: bytes) -> None:
        """Record a successful PubAck."""
        publish = self.published[payload]
        if publish.is_acked:
            self.fail("R18", f"{payload!r} was acknowledged twice")
        publish.is_acked = True
        self.ack_count += 1
        took = self.now() - publish.sent_at
        self.slowest_s = max(self.slowest_s, took)
        if self.is_calm and took > PUBACK_MAX_S:
            self.fail("R19", f"{payload!r} waited {took:.3f} s for its acknowledgement")

    # ---- subscribers

    def delivered(self, reader: Reader, message: MsgProto, sent_at: float) -> None:
        """Record a delivery."""
        seq, name = message.sequence, reader.name
        self.delivery_count += 1
        self.redelivery_count += message.redelivered
        if seq not in reader.seen:
            self.news_at = self.now()
        known = self.content.setdefault((reader.channel, seq), message.data)
        if known != message.data or message.subject != reader.channel:
            self.fail("R4", f"{name} got {message.data!r} as {seq}, others {known!r}")
        publish = self.published.get(message.data)
        if publish is None or publish.channel != reader.channel:
            self.fail("R2", f"{name} got {message.data!r}, which nobody published there")
        if message.redelivered:
            if self.is_calm and reader.left_at <= reader.came_at.get(seq, 0.0):
                self.fail("R11", f"{name} got {seq} again")
            acked_at = reader.acked.get(seq)
            is_excused = (
                self.troubles or acked_at is None or self.trouble_at >= acked_at or self._is_forgotten(reader, seq)
            )
            if (
                reader.is_group and acked_at is not None
            ):  # what a member held when it left may have gone to others first
                is_excused = is_excused or reader.left_at >= acked_at
            if acked_at is not None and not is_excused and sent_at > acked_at + self.ack_slack_s:
                self.fail("R11", f"{name} got {seq} again, which it had acknowledged at {acked_at:.6f}")
            reader.seen.setdefault(seq, False)
            reader.came(seq, self.now(), sent_at)
            return
        if reader.seen.get(seq):
            self.fail("R16", f"{name} got {seq} twice as new")
        if not reader.is_group:
            if seq <= reader.newest and not (self.late_s and sent_at <= reader.newest_sent_at):
                self.fail("R9", f"{name} got {seq} as new behind {reader.newest}")
            if self.is_calm and seq != reader.newest + 1:
                self.fail("R9", f"{name} got {seq} behind {reader.newest}")
        reader.seen[seq] = True
        reader.came(seq, self.now(), sent_at)

    def _is_forgotten(self, reader: Reader, seq: int) -> bool:
        """Whether the leader that sent the message stopped before the delivery was logged.

        Its successor then regards the message as unsent and expects no ack.
        """
        sent_at = reader.sent_at.get(seq, math.inf)
        return any(0 <= end - sent_at < PROGRESS_S for end in self.ends)

    # ---- the end

    def check_stored(self, channel: str, messages: dict[int, bytes]) -> None:
        """Check the messages, by sequence, of the cluster group that serves the channel."""
        if list(messages) != list(range(1, len(messages) + 1)):
            self.fail("R3", f"sequences of {channel}: {_gaps(messages)}")
        places: dict[bytes, int] = {}
        last: dict[str, tuple[int, int]] = {}
        for seq, data in messages.items():
            if data in places:
                self.fail("R2", f"{data!r} is stored twice: {places[data]} and {seq}")
                continue
            places[data] = seq
            publish = self.published[data]
            number, before = last.get(publish.publisher, (0, 0))
            if publish.number <= number:
                self.fail(
                    "R5", f"{publish.publisher} in {channel}: number {publish.number} is {seq}, {number} is {before}"
                )
            last[publish.publisher] = (publish.number, seq)
            if self.content.get((channel, seq), data) != data:
                self.fail("R4", f"{channel} has {data!r} as {seq}, subscribers got {self.content[channel, seq]!r}")
        for data, publish in self.published.items():
            if publish.channel == channel and publish.is_acked and data not in places:
                self.fail("R1", f"{data!r} was acknowledged, and is not in {channel}")

    def missing(self, channel: str, last: int) -> str:
        """Describe the messages that a durable still lacks. The result is empty if there are none."""
        for reader in self.readers:
            if reader.channel == channel and reader.is_lasting and not reader.is_over and len(reader.acked) < last:
                lacks = next(seq for seq in range(1, last + 1) if seq not in reader.acked)
                return f"{reader.name} has {len(reader.acked)} of {last} messages, not {lacks}"
        return ""


def _gaps(messages: dict[int, bytes]) -> str:
    known = list(messages)
    found = [(one, other) for one, other in zip([0, *known], known, strict=False) if other != one + 1]
    return f"after {found[0][0]} comes {found[0][1]}"
