"""A channel's newest sequence number and unproposed messages on the leader, and their encoding as MsgProto. Pure.

The hot path (`server.broker.ingest.core`) updates these objects for every message, so it uses the sentinel NO_CHANNEL
instead of None.
"""

from collections.abc import Set as AbstractSet
from typing import Final

from store.entries.message import varint

_SEQ_SMALL: Final[list[bytes]] = [b"\x08" + varint(i) for i in range(16384)]
"""The encoded MsgProto sequence field (field 1) for each sequence below 16384."""
_SEQ_LOW: Final[list[bytes]] = [bytes((8, (i & 127) | 128, (i >> 7) | 128)) for i in range(16384)]
"""Lookup table for encoding MsgProto sequences of 16384 and above, indexed by their low 14 bits.

Each item is the field tag and the first two varint bytes. `LiveChannel.high` caches the remaining bytes.
"""


class LiveChannel:
    """The leader's view of a channel, including messages that have a sequence number but are not applied yet.

    Invariant: `messages` holds the channel's encoded messages for the next Raft log entry, with the sequences from `seq
    - len(messages) + 1` to `seq`.
    """

    def __init__(self, name: str, channel_id: int, last_seq: int) -> None:
        encoded = name.encode()
        self.name: str = name
        self.channel_id: int = channel_id
        self.subject_field: bytes = b"\x12" + varint(len(encoded)) + encoded
        self.ack_prefix: bytes = b"\n" + varint(len(encoded)) + encoded + b"\x10"
        self.messages: list[bytes] = []
        self.seq: int = last_seq
        self.table: list[bytes] = _SEQ_SMALL
        self.high: bytes = b""
        self.settled_guids: AbstractSet[bytes] = frozenset()
        """The guids of publishes that were handled already, but may arrive again. They take the general path."""
        self.renumber()

    def renumber(self) -> None:
        """Recompute the cached high bytes of the encoded sequence. Call this when `seq` crosses a multiple of 16384."""
        if self.seq >= 16384:
            self.table = _SEQ_LOW
            self.high = varint(self.seq >> 14)

    def fields(self, reply: str, data: bytes) -> tuple[bytes, bytes]:
        """Encode the fields of a MsgProto that lie between its sequence and its timestamp, as a head and a body.

        The head holds the subject field, the reply field and the data tag. The body holds the length-prefixed data. A
        message without data has neither a data tag nor a body.
        """
        head = self.subject_field
        if reply:
            encoded = reply.encode()
            head += b"\x1a" + varint(len(encoded)) + encoded
        if not data:
            return head, b""
        return head + b'"', varint(len(data)) + data


NO_CHANNEL: Final = LiveChannel("", 0, 0)
