"""The responses that the specification allows for one request, given the registered state. Pure.

The rules are written from the protocol specification, not from the server. `""` means success, and an empty set means
no response.
"""

import re
import unicodedata
from collections.abc import Mapping
from typing import Final

from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from store.machine.state import State, Subscription

Verdict = frozenset[str]

Owners = Mapping[bytes, str]
"""The client that last sent each connection ID."""

SUCCESS: Final = frozenset({""})
SILENCE: Final[Verdict] = frozenset()

INVALID_CONNECT: Final = "stan: invalid connection request"
INVALID_CLIENT_ID: Final = "stan: invalid clientID: only alphanumeric and `-` or `_` characters allowed"
IN_USE: Final = "stan: clientID already registered"
INVALID_PUBLISH: Final = "stan: invalid publish request"
INVALID_SUBSCRIBE: Final = "stan: invalid subscription request"
NO_CLIENT_ID: Final = "stan: clientID missing"
ACK_WAIT: Final = "stan: invalid ack wait time, should be >= 1s"
MAX_IN_FLIGHT: Final = "stan: invalid MaxInflight, should be >= 1"
START_POSITION: Final = "stan: invalid start position"
INVALID_SUBJECT: Final = "stan: invalid subject"
UNKNOWN_CLIENT: Final = "stan: unknown clientID"
DUPLICATE: Final = "stan: duplicate durable registration"
COLON: Final = "stan: durable name of a durable queue subscriber can't contain the character ':'"
INVALID_UNSUBSCRIBE: Final = "stan: invalid unsubscribe request"
UNKNOWN_CHANNEL: Final = "stan: unknown channel"
INVALID_SUBSCRIPTION: Final = "stan: invalid subscription"
INVALID_CLOSE: Final = "stan: invalid close request"
TOO_MANY_CHANNELS: Final = "too many channels"
TOO_MANY_SUBSCRIPTIONS: Final = "too many subscriptions per channel"
REPLACED: Final = "client has been replaced or is no longer registered"
TOO_LARGE: Final = "nats: maximum payload exceeded"

NAME_MAX_BYTES: Final = 255
INBOX_MAX_BYTES: Final = 1024

REDELIVERY_FIELDS_BYTES: Final = 8
"""The maximum size that a redelivery adds to a MsgProto: a flag and a uint32 (B97)."""

SEQUENCE_SPREAD_BYTES: Final = 9
"""The maximum difference in size between the encodings of two sequences."""


def decoded[M: Message](kind: type[M], payload: bytes) -> M | None:
    """Return the decoded request, or None if it is malformed (B25)."""
    try:
        return kind.FromString(payload)
    except DecodeError:
        return None


def has_invalid_fields(payload: bytes) -> bool:
    """Return whether a publish is refused for the fields that were not decoded (B29)."""
    message = pb.PubMsg.FromString(payload)
    if len(payload) - pb.PubMsg(**{field.name: value for field, value in message.ListFields()}).ByteSize() > 256:
        return not message.data
    return any(field.field_number in message.DESCRIPTOR.fields_by_number for field in UnknownFieldSet(message))


def connect(payload: bytes, state: State, *, is_old_answering: bool) -> Verdict:
    """Return the allowed responses to a connect request (B40, B50)."""
    request = decoded(pb.ConnectRequest, payload)
    if request is None or inbox_faults(request.heartbeatInbox) == {True}:
        return frozenset({INVALID_CONNECT})
    if re.fullmatch(r"[a-zA-Z0-9_\-]+", request.clientID) is None:
        rest = frozenset({INVALID_CLIENT_ID})
    elif request.clientID in state.clients and is_old_answering:
        rest = frozenset({IN_USE})
    else:
        rest = SUCCESS
    return rest | {INVALID_CONNECT} if True in inbox_faults(request.heartbeatInbox) else rest


def ping(payload: bytes, state: State, *, owners: Owners) -> Verdict:
    """Return the allowed responses to a ping (B70 to B72)."""
    request = decoded(pb.Ping, payload)
    if request is None or not request.connID:
        return SILENCE
    return frozenset("" if is_known else REPLACED for is_known in _known(request.connID, state, owners))


def publish(
    payload: bytes, state: State, limits: StoreLimits, *, nats_channel: str, max_payload: int, owners: Owners
) -> Verdict:
    """Return the allowed responses to a publish (B90 to B97). `nats_channel` is from the NATS subject."""
    request = decoded(pb.PubMsg, payload)
    if request is None or not request.guid or has_invalid_fields(payload):
        return frozenset({INVALID_PUBLISH})
    if not is_channel(request.subject) or request.subject != nats_channel:
        return frozenset({INVALID_PUBLISH})
    registered = _known(request.connID, state, owners) if request.connID else {request.clientID in state.clients}
    if True not in registered:
        return frozenset({INVALID_PUBLISH})
    verdict = _channel(request.subject, state, limits)
    if False in registered:
        verdict |= {INVALID_PUBLISH}
    message = pb.MsgProto(
        sequence=2**63, subject=request.subject, reply=request.reply, data=request.data, timestamp=2**62
    )
    most = len(message.SerializeToString()) + REDELIVERY_FIELDS_BYTES
    if most <= max_payload:
        return verdict
    is_too_large = most - SEQUENCE_SPREAD_BYTES > max_payload
    return (verdict - SUCCESS if is_too_large else verdict) | {TOO_LARGE}


def subscribe(payload: bytes, state: State, limits: StoreLimits, *, replaces_durables: bool) -> Verdict:
    """Return the allowed responses to a subscribe when no other request is in flight (B82, B83, B85, B66)."""
    request = decoded(pb.SubscriptionRequest, payload)
    faults = _subscribe_faults(request)
    if faults or request is None:
        return faults
    either = frozenset({INVALID_SUBSCRIBE}) if True in inbox_faults(request.inbox) else frozenset[str]()
    if request.clientID not in state.clients:
        return either | {UNKNOWN_CLIENT}
    channel = _channel(request.subject, state, limits)
    if channel != SUCCESS:
        return either | channel
    if request.qGroup and ":" in request.durableName:
        return either | {COLON}
    return either | _place(request, state, limits, replaces_durables=replaces_durables)


def end(payload: bytes, state: State) -> Verdict:
    """Return the allowed responses to an unsubscribe or a subscription close (B101)."""
    request = decoded(pb.UnsubscribeRequest, payload)
    if request is None:
        return frozenset({INVALID_UNSUBSCRIBE})
    if request.subject not in state.channels:
        return frozenset({UNKNOWN_CHANNEL})
    subscription = ended(request, state)
    if subscription is None:
        return frozenset({INVALID_SUBSCRIPTION})
    if subscription.client_id != request.clientID:
        return frozenset({UNKNOWN_CLIENT})
    return SUCCESS


def ended(request: pb.UnsubscribeRequest, state: State) -> Subscription | None:
    """Return the subscription with the request's ack inbox, or the latest with that delivery inbox (B89, B100)."""
    channel_id = state.channels[request.subject].channel_id
    online = [one for one in state.subscriptions.values() if one.channel_id == channel_id and one.is_online]
    by_ack_inbox = [one for one in online if one.ack_inbox == request.inbox]
    by_inbox = [one for one in online if one.inbox == request.inbox]
    found = by_ack_inbox or by_inbox
    return found[-1] if found else None


def close(payload: bytes, state: State) -> Verdict:
    """Return the allowed responses to a connection close (B105)."""
    request = decoded(pb.CloseRequest, payload)
    if request is None:
        return frozenset({INVALID_CLOSE})
    return SUCCESS if request.clientID in state.clients else frozenset({UNKNOWN_CLIENT})


def is_channel(name: str) -> bool:
    """Whether the name is a valid channel name (B61, B62)."""
    if not name or any(one in "/*>" or one.isspace() or unicodedata.category(one) == "Cc" for one in name):
        return False
    return "" not in name.split(".") and len(name.encode()) <= NAME_MAX_BYTES


def is_reserved(subject: str) -> bool:
    """O249."""
    servers = "discover|pub|sub|unsub|subclose|close|raft|data|ft|part"
    return re.match(rf"(_STAN\.({servers})|\$(SYS|JS|JSC|NRG|KV|O|OBJ|MQTT))\.", subject) is not None


def inbox_faults(subject: str) -> set[bool]:
    """Return {False} for a publishable subject, {True} for an invalid one (B41, B85), and both if unspecified."""
    tokens = subject.split(".")
    if "" in tokens or "*" in tokens or ">" in tokens or is_reserved(subject):
        return {True}
    if any(one.isspace() or one < " " or one == "\x7f" for one in subject):
        return {True}
    is_odd = any(one in "*>" or unicodedata.category(one) == "Cc" for one in subject)
    return {False, True} if is_odd or len(subject.encode()) > INBOX_MAX_BYTES else {False}


def _subscribe_faults(request: pb.SubscriptionRequest | None) -> Verdict:
    """Return the errors of checks 1 to 6 of B82, then of B85 and B66. The result is empty if all pass."""
    if request is None:
        return frozenset({INVALID_SUBSCRIBE})
    checks = (
        (not request.clientID, NO_CLIENT_ID),
        (request.ackWaitInSecs < 1, ACK_WAIT),
        (request.maxInFlight < 1, MAX_IN_FLIGHT),
        (request.startPosition not in range(5), START_POSITION),
        (not is_channel(request.subject), INVALID_SUBJECT),
        (inbox_faults(request.inbox) == {True}, INVALID_SUBSCRIBE),
        (len(request.durableName.encode()) > NAME_MAX_BYTES, INVALID_SUBSCRIBE),
        (len(request.qGroup.encode()) > NAME_MAX_BYTES, INVALID_SUBSCRIBE),
    )
    return frozenset([text for is_wrong, text in checks if is_wrong][:1])


def _known(conn_id: bytes, state: State, owners: Owners) -> set[bool]:
    """Whether a client has this connection ID. It belongs to the client that sent it last (B46)."""
    owner = state.clients.get(owners.get(conn_id, ""))
    if owner is not None and owner.conn_id == conn_id:
        return {True}
    is_known = any(client.conn_id == conn_id for client in state.clients.values())
    return {is_known, False}


def _channel(name: str, state: State, limits: StoreLimits) -> Verdict:
    """Return the allowed results of finding or creating the channel (B63, B331)."""
    if name in state.channels:
        return SUCCESS
    for existing in state.channels:
        if existing.lower() == name.lower():
            text = f'rejecting channel "{name}" because channel "{existing}" alreay exists'
            return frozenset({f"{text} (different cases not allowed)"})
    if limits.max_channels and len(state.channels) >= limits.max_channels:
        return frozenset({TOO_MANY_CHANNELS})
    return SUCCESS


def _place(request: pb.SubscriptionRequest, state: State, limits: StoreLimits, *, replaces_durables: bool) -> Verdict:
    """Check for duplicates (B83.3, B292), then for the subscription limit (B83.6, B330)."""
    channel = state.channels.get(request.subject)
    if channel is None:
        return SUCCESS
    here = [one for one in state.subscriptions.values() if one.channel_id == channel.channel_id]
    groups = [one for one in state.groups.values() if one.channel_id == channel.channel_id]
    if request.qGroup:
        key = (request.durableName, request.qGroup)
        if any((one.durable_name, one.name) == key and not one.members for one in groups):
            return SUCCESS
    elif request.durableName:
        key = (request.clientID, request.durableName)
        for one in here:
            if not one.queue_group and (one.client_id, one.durable_name) == key:
                return SUCCESS if replaces_durables or not one.is_online else frozenset({DUPLICATE})
    count = len(here) + sum(not one.members for one in groups)
    is_full = bool(limits.max_subs) and count >= limits.max_subs
    return frozenset({TOO_MANY_SUBSCRIPTIONS}) if is_full else SUCCESS
