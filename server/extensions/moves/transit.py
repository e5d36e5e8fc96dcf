"""Decides which of two Raft clusters handles client messages while a channel moves between them. Pure.

The channel moves from the *donor* cluster group to the *recipient*.

Both cluster groups receive every message, and exactly one must handle it. The donor handles messages until it releases
the channel. It then buffers them, and forwards them as soon as the recipient serves the channel. It keeps forwarding
for a while, so it does not matter when the NATS servers learn of the recipient's subscriptions.

A message can therefore reach the recipient twice: *directly* from the client, and *forwarded* by the donor. At first
the recipient ignores direct messages, because the donor also received them and may have stored them. Once that is
impossible, the recipient buffers direct messages. When forwarding ends, it handles the buffered messages that were
never forwarded. Duplicates are detected by content: each publish has a unique ID, and each request has a unique reply
subject.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from server.broker.requests.partition import ACK, PUBLISH, ChannelRequest

BUFFER_MAX_BYTES: Final = 64 * 1024 * 1024
"""Maximum size of the client messages buffered for one channel, in bytes. Further messages get no reply."""

DIRECT_DELAY_MAX_S: Final = 0.05
"""Time that the new owner of a moving channel expects to wait for a client's own copy of a message, in seconds.

It counts from the arrival of the copy that the old owner forwarded, and a longer wait counts as slow. The client's copy
normally arrives first, because forwarding takes an extra hop.
"""


@dataclass(slots=True)
class OutgoingTransit:
    """Buffers the client messages for a channel that is moving away, and forwards them once the new owner serves it."""

    forward: Callable[[ChannelRequest], None]
    copy: int = 0
    """The ID of the moving channel's copy in the destination cluster. It identifies this move.

    It is 0 if unknown, after a leader change. Only the destination's leader then knows whether the copy is complete.
    """
    _buffered: list[ChannelRequest] | None = field(default_factory=list)
    """The client messages held until the moving channel's new owner is ready. None once they are forwarded at once."""
    _bytes: int = 0

    @property
    def is_open(self) -> bool:
        """Whether the channel's new owner serves it, so that client messages are forwarded instead of buffered."""
        return self._buffered is None

    def take(self, client_message: ChannelRequest) -> None:
        """Forward a client message to the moving channel's new owner, or buffer it until that owner is ready."""
        if self._buffered is None:
            self.forward(client_message)
        elif self._bytes < BUFFER_MAX_BYTES:
            self._bytes += len(client_message.payload)
            self._buffered.append(client_message)

    def open(self) -> None:
        """Forward the buffered client messages and stop buffering, because the channel's new owner now serves it."""
        buffered, self._buffered = self._buffered or (), None
        for client_message in buffered:
            self.forward(client_message)


class Phase(Enum):
    """How a moving channel's new owner treats messages that come directly from clients, not via the old owner."""

    IGNORED = auto()
    BUFFERED = auto()
    SERVED = auto()


@dataclass(slots=True)
class IncomingTransit:
    """Merges the messages for a channel moving here, which arrive directly from clients and via the old owner.

    Each message is passed to `handle` once, in its publisher's order. A publisher is identified by its reply subject.
    `now` returns the time in seconds.
    """

    handle: Callable[[ChannelRequest], None]
    now: Callable[[], float]
    phase: Phase = Phase.IGNORED
    _handled: dict[int, float] = field(default_factory=dict)
    """The time at which each client message for the moving channel was handled, used to drop its second copy.

    The key is the message's 64-bit hash, to save memory.
    """
    _count: int = 0
    _positions: dict[int, int] = field(default_factory=dict)
    """The arrival order of each message that came directly from a client, not via the moving channel's old owner.

    The keys are message hashes. The order is used to handle each publisher's messages in the order they were sent.
    """
    _seen_both_ways: set[bytes] = field(default_factory=set)
    """The publishers (reply subjects) whose messages the old owner of a moving channel can no longer have stored.

    A publisher is added when one of its messages has arrived both directly and forwarded by the old owner. That message
    was sent after the old owner stopped serving the channel, and so was every later one.
    """
    _awaited: dict[bytes, tuple[int, float]] = field(default_factory=dict)
    """The publishes that a moving channel's old owner forwarded, but whose copy from the client has not arrived yet.

    For each publisher (reply subject), it holds the hash of the last such publish, and a lower bound on the time at
    which the outstanding ones were forwarded.
    """
    _buffered: dict[bytes, dict[int, ChannelRequest]] = field(default_factory=dict)
    """Client messages for a channel that is moving here, received directly (not via its old owner) and still unhandled.

    They are keyed by reply subject, which identifies the publisher, and then by arrival order.
    """
    _early: dict[bytes, dict[int, ChannelRequest]] = field(default_factory=dict)
    """Publishes that a moving channel's old owner forwarded before the client's own copy arrived here.

    They wait for that copy, because its arrival shows their order among the client's other publishes. They are keyed by
    reply subject and then by hash.
    """
    _last_unforwarded: dict[bytes, int] = field(default_factory=dict)
    """For each publisher (reply subject), the arrival number of the last publish handled after forwarding ended.

    An older publish that the channel's old owner forwards later is dropped, to preserve the order.
    """
    _bytes: int = 0

    def take(self, client_message: ChannelRequest) -> None:
        """Accept a message that came directly from a client, not via the old owner of the channel that is moving here.

        Depending on how far the move has got, it is ignored (the old owner handles it), buffered, or handled at once.
        """
        self._count += 1
        key, reply = hash(client_message), client_message.reply
        forwarded_at = self._handled.get(key, self.now() if key in self._early.get(reply, ()) else None)
        if forwarded_at is not None:
            self._seen_both_ways.add(reply)
            last, _ = self._awaited.pop(reply, (key, 0.0))
            if last != key:
                self._awaited[reply] = (last, forwarded_at)
        if self.phase is Phase.SERVED:
            self._handle_unforwarded(client_message, self._count)
            return
        self._positions[key] = position = self._count
        should_buffer = self.phase is Phase.BUFFERED or reply in self._seen_both_ways
        if should_buffer and forwarded_at is None and self._bytes < BUFFER_MAX_BYTES:
            self._bytes += len(client_message.payload)
            self._buffered.setdefault(reply, {})[position] = client_message
        if key in self._early.get(reply, ()):
            self._handle_in_order(client_message, position)

    def take_forwarded(self, client_message: ChannelRequest) -> None:
        """Accept a client message that the old owner of a moving channel (the donor) forwarded to this new owner.

        Two successive donor leaders may forward the same message. Clients' messages also arrive here directly, and
        earlier messages of the same publisher that the donor never received must be handled first, so a forwarded
        publish waits for its direct copy. A publish that arrives too late to be handled in order gets no reply: the new
        owner has stopped waiting for the donor by then.
        """
        if client_message.kind == ACK:  # a duplicate ack is harmless
            self.handle(client_message)
            return
        key, reply = hash(client_message), client_message.reply
        position = self._positions.get(key, -1)
        if key in self._handled or (reply in self._last_unforwarded and position <= self._last_unforwarded[reply]):
            return
        if position >= 0:  # it arrived directly, so every earlier message has arrived too, or never will
            self._seen_both_ways.add(reply)
            self._awaited.pop(reply, None)
        elif client_message.kind == PUBLISH:
            self._awaited[reply] = (key, self._awaited.get(reply, (0, self.now()))[1])
            if self.phase is Phase.BUFFERED:
                self._early.setdefault(reply, {})[key] = client_message
                return
        self._handle_in_order(client_message, position)

    @property
    def awaits_direct(self) -> bool:
        """Whether any publish that the channel's old owner forwarded has yet to arrive directly from its client."""
        return bool(self._awaited)

    def is_slow(self) -> bool:
        """Return whether a publish forwarded by the old owner has waited too long for the client's direct copy.

        The limit is DIRECT_DELAY_MAX_S.
        """
        return any(since < self.now() - DIRECT_DELAY_MAX_S for _, since in self._awaited.values())

    def start_buffering(self) -> None:
        """Start buffering the messages that come directly from clients for the channel that is moving here.

        They were ignored while the old owner was sure to handle or forward them, but it may now stop forwarding.
        """
        if self.phase is Phase.IGNORED:
            self.phase = Phase.BUFFERED

    def open(self) -> None:
        """Handle the buffered client messages, and later ones at once, because the old owner stopped forwarding."""
        self.phase = Phase.SERVED
        buffered, self._buffered = self._buffered, {}
        for messages in buffered.values():
            for position, client_message in messages.items():
                self._handle_unforwarded(client_message, position)
        early, self._early = self._early, {}
        for publishes in early.values():
            for client_message in publishes.values():
                self._handle_once(client_message)

    def _handle_in_order(self, client_message: ChannelRequest, position: int) -> None:
        """Handle a message after first handling the waiting messages that its publisher sent earlier."""
        key, early, buffered = (
            hash(client_message),
            self._early.get(client_message.reply, {}),
            self._buffered.get(client_message.reply, {}),
        )
        while early and (first := next(iter(early))) != key:  # their direct copies were lost
            self._handle_once(early.pop(first))
        early.pop(key, None)
        while buffered and (earliest := next(iter(buffered))) <= position:
            kept = buffered.pop(earliest)
            self._bytes -= len(kept.payload)
            self._handle_once(kept)
        self._handle_once(client_message)

    def _handle_unforwarded(self, client_message: ChannelRequest, position: int) -> None:
        if client_message.kind != PUBLISH:
            self._handle_once(client_message)
            return
        self._last_unforwarded[client_message.reply] = position  # an older publish forwarded later is dropped
        if hash(client_message) not in self._handled:
            self.handle(client_message)

    def _handle_once(self, client_message: ChannelRequest) -> None:
        key = hash(client_message)
        if key not in self._handled:
            self._handled[key] = self.now()
            self.handle(client_message)
