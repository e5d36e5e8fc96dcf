"""Receives the messages of one subscription, and acknowledges them in one batch per socket read."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from server.nats.lines import pub_head
from server.nats.link import Link, new_inbox
from server.nats.reader import Received
from server.protocol.stan_pb2 import MsgProto, NewOnly, StartPosition
from store.entries.message import varint

MAX_IN_FLIGHT: Final = 1024
"""The client libraries' default `MaxInflight` (B148)."""
ACK_WAIT_S: Final = 30
"""The client libraries' default `AckWait` in seconds (B148)."""

OnMessages = Callable[[Sequence[MsgProto]], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionOptions:
    """The options of a subscription (B22). `sequence` applies to SequenceStart, and `ago_ns` to TimeDeltaStart."""

    start: StartPosition = NewOnly
    sequence: int = 0
    ago_ns: int = 0
    durable: str = ""
    group: str = ""
    max_in_flight: int = MAX_IN_FLIGHT
    ack_wait_s: int = ACK_WAIT_S
    acks_manually: bool = False
    """Whether the caller acknowledges messages. If false, they are acknowledged when `on_messages` returns."""


class ClientSubscription:
    """A subscription created by `StanClient.subscribe`. The callback `on_messages` must not block."""

    def __init__(self, link: Link, channel: str, options: SubscriptionOptions, on_messages: OnMessages) -> None:
        self.channel = channel
        self.options = options
        self.inbox = new_inbox()
        self.ack_inbox = ""
        self._link = link
        self._on_messages = on_messages
        self._early: list[bytes] = []
        """Messages that arrived before the reply to the subscription request was processed."""
        self._sid = link.listen_to_reads(self.inbox, self._received)

    def accepted(self, ack_inbox: str) -> None:
        self.ack_inbox = ack_inbox
        early, self._early = self._early, []
        if early:
            self._received(Received(early))

    def ack(self, messages: Iterable[MsgProto]) -> None:
        """Acknowledge messages in one write. If NATS is down, the acks are dropped and the server redelivers."""
        name = self.channel.encode()
        head = pub_head(self.ack_inbox)
        body = b"\n" + varint(len(name)) + name + b"\x10"
        acks = [body + varint(message.sequence) for message in messages]
        self._link.write([b"%b%d\r\n%b\r\n" % (head, len(ack), ack) for ack in acks])

    def stop_receiving(self) -> None:
        """Unsubscribe from the delivery inbox, without notifying the streaming server."""
        self._link.unsubscribe(self._sid)

    def _received(self, received: Received) -> None:
        if not self.ack_inbox:
            self._early += received.payloads
            return
        messages = [MsgProto.FromString(payload) for payload in received.payloads]
        self._on_messages(messages)
        if not self.options.acks_manually:
            self.ack(messages)
