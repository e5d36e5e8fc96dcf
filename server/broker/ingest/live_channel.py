"""A channel's newest sequence number and unproposed messages on the leader, and their encoding as MsgProto. Pure.

The hot path (`server.broker.ingest.scan`) updates these objects for every message. Its C implementation reads their
attributes by name.
"""

from collections.abc import Set as AbstractSet
from typing import Final

from store.entries.message import varint


class LiveChannel:
    """The leader's view of a channel, including messages that have a sequence number but are not applied yet.

    Invariant: `messages` holds the channel's encoded messages for the next Raft log entry, with the sequences from `seq
    - len(messages) + 1` to `seq`.
    """

    def __init__(self, name: str, channel_id: int, last_seq: int, timestamp_ns: int = 0) -> None:
        encoded = name.encode()
        self.name: str = name
        self.channel_id: int = channel_id
        self.encoded_name: bytes = varint(len(encoded)) + encoded
        """The name as a protobuf field without its tag, which differs between PubMsg, MsgProto and Ack."""
        self.messages: list[bytes] = []
        self.seq: int = last_seq
        self.timestamp_ns: int = timestamp_ns
        """The timestamp of the message `seq`, in Unix nanoseconds. No later message gets an earlier one (B203)."""
        self.settled_guids: AbstractSet[bytes] = frozenset()
        """The guids of publishes that were handled already, but may arrive again. They take the general path."""

    def fields(self, reply: str, data: bytes) -> tuple[bytes, bytes]:
        """Encode the fields of a MsgProto that lie between its sequence and its timestamp, as a head and a body.

        The head holds the subject field, the reply field and the data tag. The body holds the length-prefixed data. A
        message without data has neither a data tag nor a body.
        """
        head = b"\x12" + self.encoded_name
        if reply:
            encoded = reply.encode()
            head += b"\x1a" + varint(len(encoded)) + encoded
        if not data:
            return head, b""
        return head + b'"', varint(len(data)) + data


NO_CHANNEL: Final = LiveChannel("", 0, 0)
