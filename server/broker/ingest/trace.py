"""Logs a trace line for each publish, PubAck, delivery and ack (O218).

With tracing enabled, the parser's fast path is disabled, so that every message is seen here. Publishes are remembered
by guid until their PubAck is sent, so that the PubAck's line can name the client and the channel.
"""

import logging
from collections.abc import Iterable, Mapping
from typing import Final

from server.broker.ingest.parser import IngestObserver
from server.protocol.responses import split_pub_acks
from server.protocol.stan_pb2 import PubAck, PubMsg
from server.runtime.logs.output import TRACE
from store.machine.state import Subscription

logger = logging.getLogger(__name__)

WAITING_MAX: Final = 100_000
"""Maximum number of publishes that are remembered until their PubAck. The oldest one is dropped first."""


def is_enabled() -> bool:
    return logger.isEnabledFor(TRACE)


class Trace(IngestObserver):
    """The observer that writes the trace lines. It is created only when tracing is enabled."""

    def __init__(self, subscriptions: Mapping[int, Subscription], observer: IngestObserver) -> None:
        """Create the tracer. It passes every ack on to `observer`, the object that handles acks when tracing is off."""
        self._subscriptions = subscriptions
        self._observer = observer
        self._waiting: dict[str, PubMsg] = {}

    def published(self, message: PubMsg) -> None:
        """Log a publish that has been decoded but not yet checked."""
        logger.log(
            TRACE,
            "[Client:%s] Received message from publisher subj=%s guid=%s",
            message.clientID, message.subject, message.guid,
        )  # fmt: skip
        if len(self._waiting) >= WAITING_MAX:
            del self._waiting[next(iter(self._waiting))]
        self._waiting[message.guid] = message

    def acked(self, subscription_id: int, channel: str, seq: int) -> None:
        client_id = self._subscriptions[subscription_id].client_id
        logger.log(
            TRACE,
            "[Client:%s] Processing ack for subid=%d, subject=%s, seq=%d",
            client_id, subscription_id, channel, seq,
        )  # fmt: skip
        self._observer.acked(subscription_id, channel, seq)

    def acknowledged(self, frames: list[bytes]) -> None:
        """Log outgoing PubAcks. `frames` holds fragments that concatenate to complete NATS frames."""
        for _, payload in split_pub_acks(frames):
            guid = PubAck.FromString(payload).guid
            message = self._waiting.pop(guid, None)
            if message is not None:
                logger.log(
                    TRACE,
                    "[Client:%s] Acking Publisher subj=%s guid=%s",
                    message.clientID, message.subject, guid,
                )  # fmt: skip

    def delivered(self, record: Subscription, channel: str, seqs: Iterable[int], *, is_redelivery: bool) -> None:
        for seq in seqs:
            logger.log(
                TRACE,
                "[Client:%s] %s msg to subid=%d, subject=%s, seq=%d",
                record.client_id, "Redelivering" if is_redelivery else "Delivering",
                record.subscription_id, channel, seq,
            )  # fmt: skip
