"""Computes how large a published message can be when it is delivered as a MsgProto. Pure."""

from typing import Final

from server.protocol.stan_pb2 import PubMsg
from store.entries.message import varint

ENCODING_MARGIN_BYTES: Final = 40
"""Upper bound on how much longer a MsgProto is than its PubMsg, in bytes. It covers the sequence, the timestamp and the
redelivery fields."""

TIMESTAMP_FIELD_BYTES: Final = 10
"""Size of the MsgProto timestamp (field 5): a tag plus nine bytes, until the year 2262."""

REDELIVERY_FIELDS_BYTES: Final = 8
"""Maximum size of the MsgProto redelivery fields (6 and 7), which are a flag and a uint32."""


def stored_bytes(message: PubMsg, seq: int) -> int:
    """Return the size of `message` as a redelivered MsgProto, which must fit NATS's maximum payload (B97)."""
    size = 1 + len(varint(seq)) + TIMESTAMP_FIELD_BYTES + REDELIVERY_FIELDS_BYTES
    for encoded in (message.subject.encode(), message.reply.encode(), message.data):
        if encoded:
            size += 1 + len(varint(len(encoded))) + len(encoded)
    return size
