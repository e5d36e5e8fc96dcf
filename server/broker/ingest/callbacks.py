"""Callbacks of `IngestParser`, the parser that handles incoming publishes and acks. Pure.

This module has the interface for tracing those messages, and the handlers that refuse or ignore them while this node is
not the leader.
"""

from server.broker.ingest.control_lines import Line
from server.broker.ingest.live_channel import LiveChannel
from server.errors import RequestError
from server.nats.message import Message
from server.protocol import responses
from server.protocol.stan_pb2 import PubMsg


class Observer:
    """An interface for tracing the publishes and acks that the server receives.

    It sees only the messages that are fully decoded by protobuf rather than by the optimised parser. With tracing
    enabled, that is all of them.
    """

    def published(self, message: PubMsg) -> None:
        """Observe a publish for tracing, after it has been decoded and before it is validated."""

    def acked(self, subscription_id: int, channel: str, seq: int) -> None:
        """Observe a subscriber's ack for tracing. `channel` is empty if the ack could not be decoded."""


def admit_nothing(message: PubMsg, _line: Line, _payload: bytes) -> LiveChannel:
    """Refuse a publish that arrives after this node's leadership has ended."""
    raise RequestError(responses.NOT_LEADER, field="subject", value=message.subject)


def handle_nothing(_message: Message) -> None:
    """Ignore a request while this node is not the leader. The actual leader may have received it too (B401)."""
