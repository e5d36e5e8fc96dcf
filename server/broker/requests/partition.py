"""Filters client requests under partitioning, where servers divide the channels among them (B140, B141, B143).

The server subscribes to publishes once for each entry in its channel list. If two entries match a channel, each publish
arrives twice, and only the copy from the subscription of the channel's own entry is accepted.

Requests for other channels get no reply, because another server replies to them. Requests from unknown clients wait for
the client's connect.

While a channel moves between cluster groups, a *diversion* receives its requests in place of the broker. It may *hand
back* a request that it has taken, which is then served here after all.
"""

import logging
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Protocol

from server.broker.ingest.control_lines import KIND_PUBLISH, MessageLine
from server.broker.ingest.open_batch import NO_CHANNEL, LiveChannel
from server.broker.publish_gate import ChannelList, PublishGate, UnknownClientError
from server.broker.requests.registration_check import RegistrationCheck
from server.config.units import quote
from server.nats.reader import NO_SID, Message
from server.protocol import responses
from server.protocol.stan_pb2 import PubMsg
from server.protocol.subjects import OUTBOX_PREFIX
from store.machine.closed_connections import digest

logger = logging.getLogger(__name__)


PUBLISH: Final = "publish"
SUBSCRIBE: Final = "subscribe"
UNSUBSCRIBE: Final = "unsubscribe"
CLOSE: Final = "close"
ACK: Final = "ack"
"""PUBLISH, SUBSCRIBE, UNSUBSCRIBE, CLOSE and ACK are the kinds of client request that concern one channel."""

KEPT_MAX: Final = 65_536
"""The most subscribe requests that are remembered as given up by their clients. The oldest are forgotten first."""


@dataclass(slots=True)
class AbandonedInboxes:
    """The delivery inboxes of the subscribe requests that their clients have given up (O787).

    When a subscribe request times out, stan.go sends a close request that names the delivery inbox and has no reply
    subject. That request can overtake the subscribe request, which may be waiting for its client or be forwarded by a
    channel move. The inbox is never used again, so the close takes effect in any order, and however often it arrives.
    """

    _digests: OrderedDict[bytes, None] = field(default_factory=OrderedDict)

    def add(self, client_id: str, inbox: str) -> None:
        self._digests[digest(inbox, client_id.encode())] = None
        if len(self._digests) > KEPT_MAX:
            self._digests.popitem(last=False)

    def has(self, client_id: str, inbox: str) -> bool:
        return bool(self._digests) and digest(inbox, client_id.encode()) in self._digests


@dataclass(frozen=True, slots=True)
class ChannelRequest:
    """A client's request about one channel. `kind` is PUBLISH, SUBSCRIBE, UNSUBSCRIBE, CLOSE or ACK.

    For an ack, `reply` holds the subject to which the ack was sent.
    """

    kind: str
    reply: bytes
    payload: bytes


class Diversion(Protocol):
    """Receives the client requests for a channel in place of the broker."""

    def take(self, channel_request: ChannelRequest) -> bool:
        """Take over a client request and the responsibility for its reply, or return False to leave it to the broker.

        After False for a publish, the same client's later publishes may bypass the diversion.
        """


class Partition:
    """Routes client requests on a server that owns only some of the channels.

    A request is handled, ignored because another server owns its channel, buffered until its client is registered, or
    passed to its channel's diversion.
    """

    def __init__(self, channels: ChannelList, publish_gate: PublishGate, registration_check: RegistrationCheck) -> None:
        self.channels = channels
        self.publish_gate = publish_gate
        self.parser = publish_gate.parser
        self.clients = registration_check.clients
        self.registration_check = registration_check
        self.early_requests = registration_check.early_requests
        self.abandoned = AbandonedInboxes()
        self._diversions: dict[str, Diversion] = {}
        self._sids: dict[str, int] = {}
        """The IDs of the NATS subscriptions for publishes, by the channel name or pattern that each covers."""
        self._settled: dict[str, set[bytes]] = {}
        """For each channel that has moved here, the guids of the publishes that the move has already handled."""
        self._is_handed_back: bool = False
        """Whether the current request comes from a diversion, so that it must not be diverted again."""
        self.was_registered: bool = False
        """Whether the request being handed back skips the client check, as its sender was registered at the time."""

    def open(self, subscribe: Callable[[str], int]) -> frozenset[int]:
        """Subscribe to the publishes for this server's channels, and return the NATS subscription IDs."""
        self._sids = {
            entry: subscribe(f"{self.publish_gate.publish_prefixes[0]}.{entry}") for entry in self.channels.entries
        }
        # A diverted channel may be missing from the channel list, but its diversion still needs the publishes.
        for channel in self._diversions:
            if not self._sid_of(channel):
                self.open_one(channel, subscribe)
        return frozenset(self._sids.values())

    @property
    def diversions(self) -> Mapping[str, Diversion]:
        return self._diversions

    def divert(self, channel: str, diversion: Diversion | None) -> None:
        """Pass the client requests for `channel` to `diversion` from now on. None ends the diversion."""
        if diversion is None:
            self._diversions.pop(channel, None)
        else:
            self._diversions[channel] = diversion
        self.parser.channel_changed(channel)

    def acked(self, message: Message) -> None:
        """Pass a subscriber's ack to its channel's diversion, if there is one.

        An empty payload is not an ack. It is the "no responders" status that NATS returns for a forwarded ack.
        """
        diversion = self._diversions.get(self.parser.forwarded_acks.get(message.subject, ""))
        if diversion is not None and message.payload:
            diversion.take(ChannelRequest(ACK, message.subject, message.payload))

    def open_one(self, channel: str, subscribe: Callable[[str], int]) -> None:
        """Accept a channel's publishes only from a new NATS subscription, even if a wildcard covers the channel."""
        sid = subscribe(f"{self.publish_gate.publish_prefixes[0]}.{channel}")
        self._sids[channel] = sid
        self.parser.add_publish_sids([sid])
        self.parser.channel_changed(channel)

    def drop_settled(self, channel: str, guids: set[bytes]) -> None:
        """Drop the next publish with each of `guids` as a duplicate: it was handled while the channel moved here."""
        self._settled[channel] = guids

    def has_arrived(self, channel: str) -> bool:
        """Return whether the channel moved here during this leadership, so that requests for it may be duplicates."""
        return channel in self._settled

    def close_one(self, channel: str, unsubscribe: Callable[[int], None]) -> None:
        """Cancel the channel's own NATS subscription for publishes, if any. Wildcard subscriptions remain."""
        self._settled.pop(channel, None)
        sid = self._sids.pop(channel, 0)
        if sid:
            self.parser.remove_publish_sid(sid, channel)
            unsubscribe(sid)

    def publish(self, channel: str, channel_request: ChannelRequest, *, was_registered: bool) -> None:
        """Handle a publish that a diversion hands back. `was_registered` skips the check that its client is known."""
        subject = f"{self.publish_gate.publish_prefixes[0]}.{channel}".encode()
        line = MessageLine(KIND_PUBLISH, subject, self._sid_of(channel), channel_request.reply, 0)
        self._as_handed_back(lambda: self._publish_buffered(line, channel_request.payload), was_registered)

    def _publish_buffered(self, line: MessageLine, payload: bytes) -> None:
        """Handle one publish from a buffer, whose whole contents may be too large for one log entry."""
        self.parser.general_publish(line, payload)
        self.clients.batches.end_step()

    def request(
        self, handle: Callable[[Message], None], channel_request: ChannelRequest, *, was_registered: bool
    ) -> None:
        """Call `handle` for a client request that a diversion hands back."""
        message = Message(NO_SID, b"", channel_request.reply, b"", channel_request.payload)
        self._as_handed_back(lambda: handle(message), was_registered)

    def _as_handed_back(self, handle: Callable[[], None], was_registered: bool) -> None:
        """Call `handle` with the flags set that keep its request from being diverted again."""
        self._is_handed_back = True
        self.was_registered = was_registered
        try:
            handle()
        finally:
            self._is_handed_back = False
            self.was_registered = False

    def warn_of_others(self, channels: Iterable[str]) -> None:
        """Log a warning if any of the stored `channels` is not in this server's channel list."""
        others = sorted(channel for channel in channels if not (self.has(channel) or channel.startswith(OUTBOX_PREFIX)))
        if others:
            logger.warning(
                "Stored channels that are not in the channel list of this server receive no new messages: "
                "count=%d first=%s",
                len(others),
                quote(others[0]),
            )

    def has(self, channel: str) -> bool:
        return self.channels.has(channel)

    def handles_locally(self, channel: str, channel_request: ChannelRequest) -> bool:
        """Return whether this server owns `channel`, and no diversion has taken the request."""
        return not self._is_taken(channel, channel_request) and self.has(channel)

    def _is_taken(self, channel: str, channel_request: ChannelRequest) -> bool:
        """Offer the request to the channel's diversion, if any, and return whether that has taken it."""
        if self._is_handed_back:
            return False
        diversion = self._diversions.get(channel)
        return diversion is not None and diversion.take(channel_request)

    def _is_settled(self, channel: str, message: PubMsg) -> bool:
        """Return whether a channel move has already handled this publish. If so, forget its guid."""
        settled = self._settled.get(channel)
        if not settled or self._is_handed_back:
            return False
        guid = message.guid.encode()
        if guid not in settled:
            return False
        settled.remove(guid)
        return True

    def _sid_of(self, channel: str) -> int:
        """Return the ID of the NATS subscription whose publishes to `channel` are accepted, or 0 if there is none."""
        return self._sids.get(channel) or self._sids.get(self.channels.entry_of(channel) or "", 0)

    def admit(self, message: PubMsg, line: MessageLine, payload: bytes) -> LiveChannel:
        """Validate a publish on a server that owns only some channels, and return the channel to append it to.

        The validation is that of `PublishGate.admit`. Returns NO_CHANNEL if the publish must not be appended now: it is
        a duplicate, is for another server, was diverted, or must wait until its client is registered.
        """
        prefix_length = len(self.publish_gate.publish_prefixes[0]) + 1
        name = line.subject[prefix_length:].decode(errors="replace")

        # A publish arrives once for each matching NATS subscription, and only one of these copies counts.
        is_own_copy = self._sid_of(name) == line.sid
        line.is_diverted = is_own_copy and name in self._diversions
        if is_own_copy and self._is_settled(name, message):
            return NO_CHANNEL
        if is_own_copy and self._is_taken(name, ChannelRequest(PUBLISH, line.reply, payload)):
            return NO_CHANNEL
        if not (is_own_copy and self.has(name)):
            self.parser.ignore(line, name)
            return NO_CHANNEL

        try:
            channel = self.publish_gate.admit(
                message, line, payload, may_be_early=True, was_registered=self.was_registered
            )
        except UnknownClientError:
            # Another server may have answered the client's connect before this one has applied it (B143).
            key = message.connID or message.clientID
            self.registration_check.look_up_soon(key)
            self.early_requests.hold(
                key,
                len(payload),
                retry=lambda: self._publish_buffered(line, payload),
                refuse=lambda: self._refuse(message, line, payload),
                channel=name,
            )
            return NO_CHANNEL

        if name in self._settled:  # set here, because the channel may have been deleted and created again
            channel.settled_guids = self._settled[name]
        return channel

    def _refuse(self, message: PubMsg, line: MessageLine, payload: bytes) -> None:
        self.parser.count_publish(message, len(payload))
        self.publish_gate.refusal_log.publish(message)
        self.parser.reply_error(line.reply, message.guid, responses.INVALID_PUBLISH)
