"""Publish templates, which let the hot path decode a publish without the protobuf runtime. Pure.

When the protobuf runtime has parsed a publish, and its canonical encoding equals the received bytes, the bytes around
the guid and the data are kept as a template. A later publish matches the template if all of those bytes are equal and
the lengths agree; its guid and data are then two slices. Any other publish takes the general path. A property test
compares both paths with protobuf (tests/unit/server/broker/ingest/test_core.py).
"""

from dataclasses import dataclass
from typing import Final

from server.broker.ingest.live_channel import NO_CHANNEL, LiveChannel
from server.protocol.stan_pb2 import PubMsg
from store.entries.message import varint


@dataclass(slots=True, eq=False)
class Template:
    """The bytes that all publishes from one publisher to one channel share, used to decode them without protobuf.

    A matching payload consists of `prefix`, the guid (from `guid_start` to `guid_end`), `middle`, the data with its
    length, and `suffix`. `head` is the constant part of the stored MsgProto, and `ack_head` is the PubAck frame up to
    the guid.
    """

    prefix: bytes
    guid_start: int
    guid_end: int
    middle: bytes
    suffix: bytes
    channel: LiveChannel
    head: bytes
    ack_head: bytes


NO_TEMPLATE: Final = Template(b"", 0, 0, b"", b"", NO_CHANNEL, b"", b"")


def learn_template(
    message: PubMsg, guid: bytes, payload: bytes, channel: LiveChannel, head: bytes, ack_head: bytes
) -> Template:
    """Build a template from a decoded publish, so that the publisher's next ones can be decoded without protobuf.

    Returns NO_TEMPLATE if `payload` is not the canonical protobuf encoding of `message`, or if the publish has no data
    or no guid.
    """
    if not message.data or not guid:
        return NO_TEMPLATE
    prefix = b""
    if message.clientID:
        client_id = message.clientID.encode()
        prefix = b"\n" + varint(len(client_id)) + client_id
    prefix += b"\x12" + varint(len(guid))
    subject = message.subject.encode()
    middle = b"\x1a" + varint(len(subject)) + subject
    if message.reply:
        reply = message.reply.encode()
        middle += b'"' + varint(len(reply)) + reply
    middle += b"*"
    suffix = b""
    if message.connID:
        suffix = b"2" + varint(len(message.connID)) + message.connID
    if payload != b"".join((prefix, guid, middle, varint(len(message.data)), message.data, suffix)):
        return NO_TEMPLATE
    return Template(prefix, len(prefix), len(prefix) + len(guid), middle, suffix, channel, head, ack_head)
