"""Logs refused requests, using the same log lines as the original (O214, O220, O221).

Each kind of refusal is logged at most once per second, with a count of the suppressed lines, so that a client in a
retry loop cannot flood the log. A suppressed line is not formatted.
"""

import logging
from collections.abc import Callable, Container
from typing import Final

from google.protobuf.message import DecodeError

from server.broker.ingest.parser import IngestObserver
from server.broker.recent_counts import LOCK_OUT_LIMITS, NAME_MAX, RecentRefusals, RefusedWrite
from server.config.units import quote
from server.nats.reader import Message
from server.protocol import responses
from server.protocol.names import length_note
from server.protocol.stan_pb2 import CloseRequest, ConnectRequest, PubMsg, SubscriptionRequest, UnsubscribeRequest
from stan_common.rate_limit import RateLimit

logger = logging.getLogger(__name__)

INTERVAL_NS: Final = 1_000_000_000

CHANNEL_INTERVAL_NS: Final = 60 * INTERVAL_NS
"""The least time between a channel's lines about lost dead letters, or about publishes although a source fills it."""


class RefusalLog(IngestObserver):
    """Logs the client requests that the leader refuses, with rate limiting.

    Refusals caused by the loss of leadership are not logged, because the next leader may accept the request.
    """

    def __init__(self, channels: Container[str], monotonic_ns: Callable[[], int]) -> None:
        self._channels = channels
        self._monotonic_ns = monotonic_ns
        self._limit = RateLimit(INTERVAL_NS)
        self._per_channel_limit = RateLimit(CHANNEL_INTERVAL_NS)
        self.publishes = RecentRefusals()
        """The publishes that `max_channels` or a full channel refused, and the dead letters that limits removed."""
        self.subscriptions = RecentRefusals()
        """The subscribe requests that `max_subs` or `max_channels` refused."""
        self.lost_dead_letters = 0

    def connect(self, request: ConnectRequest, text: str) -> None:
        """Log a connect that was refused with the error `text`. `request` is empty if it could not be decoded."""
        client_id = request.clientID
        if text == responses.DUPLICATE_CLIENT_ID:
            logger.debug("[Client:%s] Connect failed; already connected", client_id)
            return

        suppressed = self._admit("connect", text)
        if suppressed is None:
            return
        if text == responses.INVALID_CONNECT:
            details = f"ClientID={client_id}, Inbox={request.heartbeatInbox}"
            self._log(f"[Client:?] Invalid conn request: {details}, err=<nil>", suppressed)
        elif text == responses.INVALID_CLIENT_ID:
            allowed = "only alphanumeric and `-` or `_` characters allowed"
            self._log(f"[Client:{client_id}] Invalid ClientID, {allowed}", suppressed)
        elif text == responses.LONG_ID:
            sizes = f"its clientID has {len(client_id)} bytes, and its connID {len(request.connID)}"
            self._log(f"[Client:{client_id[:NAME_MAX]}] Connect failed; {sizes}: {text}", suppressed)

    def registration(self, client_id: str, text: str) -> None:
        suppressed = self._admit("registration", text)
        if suppressed is not None:
            self._log(f"[Client:{client_id}] Error registering client: {text}", suppressed)

    def close(self, message: Message, text: str) -> None:
        suppressed = self._admit("close", text)
        if suppressed is None:
            return
        if text == responses.INVALID_CLOSE:
            self._log(f"Received invalid close request, subject={message.subject.decode(errors='replace')}", suppressed)
        else:
            client_id = CloseRequest.FromString(message.payload).clientID
            self._log(f"Unknown client {quote(client_id)} in close request", suppressed)

    def subscribe(self, message: Message, text: str) -> None:
        """Log a refused subscribe request, and count it for monitoring if a limit has refused it."""
        if text in LOCK_OUT_LIMITS:
            channel = SubscriptionRequest.FromString(message.payload).subject[:NAME_MAX]
            self.subscriptions.count(RefusedWrite("subscriptions_refused", channel, text), self._monotonic_ns())

        suppressed = self._admit("subscribe", text)
        if suppressed is None:
            return
        try:
            request = SubscriptionRequest.FromString(message.payload)
        except DecodeError:
            request = SubscriptionRequest()
        if text == responses.TOO_MANY_SUBSCRIPTIONS:
            stored = f"[{request.clientID}:{request.inbox}] on [{request.subject}]"
            self._log(f"Unable to store subscription {stored}: {text}", suppressed)
        self._log(_subscribe_line(request, message.subject.decode(errors="replace"), text), suppressed)

    def early_subscribe(self, request: SubscriptionRequest) -> None:
        """Log a subscribe request that was refused because its client's connect did not arrive in time (B143)."""
        suppressed = self._admit("early", "")
        if suppressed is not None:
            description = f"Rejecting subscription on {quote(request.subject)}: connection not created yet"
            self._log(f"[Client:{request.clientID}] {description}", suppressed)

    def ending(self, message: Message, action: str, text: str) -> None:
        """Log an unsubscribe or subscription close that was refused with `text`. `action` is "unsub" or "sub close"."""
        suppressed = self._admit(action, text)
        if suppressed is not None:
            self._log(_end_line(message, action, text), suppressed)

    def publish(self, message: PubMsg) -> None:
        """Log a publish that is invalid or from an unknown client. The message data is never logged."""
        suppressed = self._admit("publish", "")
        if suppressed is not None:
            shown = f"clientID:{quote(message.clientID)} guid:{quote(message.guid)} subject:{quote(message.subject)}"
            note = length_note(message.subject, "the channel name")
            self._log(f"Received invalid client publish message {shown}{note}", suppressed)

    def store(self, message: PubMsg, subject: bytes, text: str) -> None:
        """Log a valid publish that cannot be stored, and count it for monitoring if a limit has refused it."""
        if text in (responses.TOO_MANY_CHANNELS, responses.FULL_CHANNEL):
            self.publishes.count(RefusedWrite("publishes_refused", message.subject, text), self._monotonic_ns())
        # `QueueCapacity` logs that a channel is full.
        if text == responses.FULL_CHANNEL:
            return

        suppressed = self._admit("store", text)
        if suppressed is not None:
            description = f'Error processing message for subject "{subject.decode(errors="replace")}"'
            self._log(f"[Client:{message.clientID}] {description}: {text}", suppressed)

    def exceeds_column(self, size: int, max_bytes: int) -> None:
        """Log how to raise the store's limit on the size of a message. Only MySQL's can be below that of NATS."""
        if self._admit("column", "") is not None:
            logger.error(
                "A message of %d bytes exceeds the limit of %d that the database had at startup: run `ALTER TABLE"
                " Messages MODIFY data LONGBLOB` or raise max_allowed_packet, and then restart the server",
                size, max_bytes,
            )  # fmt: skip

    def dead_letters_lost(self, name: str, count: int) -> None:
        self.lost_dead_letters += count
        self.publishes.count(RefusedWrite("dead_letters_lost", name, ""), self._monotonic_ns(), count)
        if self._per_channel_limit.admit(f"lost {name}", self._monotonic_ns()) is not None:
            logger.error('The limits of channel "%s" are removing dead letters that no durable has read', name)

    def beside_feed(self, message: PubMsg, setting: str) -> None:
        """Warn that a client publishes to a channel that a source fills, as its messages do not reach the stream."""
        if self._per_channel_limit.admit(message.subject, self._monotonic_ns()) is not None:
            logger.warning(
                "[Client:%s] Publishing to channel %s, which is filled by %s: these messages do not reach the stream."
                " To refuse them, remove refuse_publishes: false",
                message.clientID, quote(message.subject), setting,
            )  # fmt: skip

    def channel(self, name: str, text: str) -> None:
        suppressed = self._admit("channel", text)
        if suppressed is not None:
            self._log(f'Creating channel "{name}" failed: {text}', suppressed)

    def acked(self, subscription_id: int, channel: str, seq: int) -> None:
        """Log an error if an ack on the general path names a channel that does not exist (B110)."""
        del subscription_id
        if channel in self._channels:
            return
        suppressed = self._admit("ack", "")
        if suppressed is not None:
            self._log(f"Unable to process ack seq={seq}, channel {channel} not found", suppressed)

    def _admit(self, request: str, text: str) -> int | None:
        """Rate-limit the log lines about refused requests: return None if this one must not be logged.

        Otherwise return how many lines of the same kind were suppressed since the last one. The kind is `request` plus
        the error `text` up to its first quoted name.
        """
        if text in responses.LOST:
            return None
        reason, _, _ = text.partition('"')
        return self._limit.admit(f"{request} {reason}", self._monotonic_ns())

    def _log(self, line: str, suppressed: int) -> None:
        """Log `line` as an error, truncated to 1000 characters because a name can be as long as a whole message."""
        more = f" ({suppressed} similar ones not shown)" if suppressed else ""
        logger.error("%.1000s%s", line, more)


def _subscribe_line(request: SubscriptionRequest, subject: str, text: str) -> str:
    client = f"[Client:{request.clientID}]"
    details = f"in subscription request from {subject}"
    match text:
        case responses.INVALID_SUBSCRIPTION_REQUEST:
            note = length_note(request.durableName, "the durable name") or length_note(request.qGroup, "the queue name")
            line = f"Invalid Subscription request from {subject}: {text}{note}"
        case responses.CLIENT_ID_MISSING:
            line = f"Missing ClientID {details}"
        case responses.INVALID_ACK_WAIT:
            line = f"{client} Invalid AckWait ({request.ackWaitInSecs}) {details}"
        case responses.INVALID_MAX_IN_FLIGHT:
            line = f"{client} Invalid MaxInflight ({request.maxInFlight}) {details}"
        case responses.INVALID_START_POSITION:
            line = f"{client} Invalid StartPosition ({request.startPosition}) {details}"
        case responses.INVALID_SUBJECT:
            line = f"{client} Invalid channel {quote(request.subject)} {details}{length_note(request.subject)}"
        case responses.INVALID_DURABLE_NAME:
            name = quote(request.durableName)
            line = f"{client} Invalid DurableName ({name}) for queue subscriber from {request.subject}"
        case responses.DUPLICATE_DURABLE:
            line = f"{client} Duplicate durable subscription registration"
        case _:
            line = f"Unable to add subscription for {request.subject}: {text}"
    return line


def _end_line(message: Message, action: str, text: str) -> str:
    """Return the log line for an unsubscribe or subscription close that was refused with the error `text`."""
    if text == responses.INVALID_UNSUBSCRIBE:
        return f"Invalid {action} request from {message.subject.decode(errors='replace')}"
    request = UnsubscribeRequest.FromString(message.payload)
    client = f"[Client:{request.clientID}]"
    match text:
        case responses.UNKNOWN_CHANNEL:
            return f"{client} {action} request missing subject {request.subject}"
        case responses.INVALID_SUBSCRIPTION:
            return f"{client} {action} request for missing inbox {request.inbox}"
        case _:
            return f"{client} {action} request for missing client"
