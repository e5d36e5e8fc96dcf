"""The messages and PubAcks that are being collected for the next log entry. Pure."""

from server.broker.ingest.live_channel import LiveChannel
from store.entries.message import varint

ChannelMessages = tuple[LiveChannel, int, list[bytes], int]
"""A channel's part of a batch: the channel, the first sequence, the encoded messages and the last one's timestamp."""


class OpenBatch:
    """Numbers and timestamps new messages, and holds them until they are taken for a log entry.

    Every message is added by `append`. The only exception is `scan`, which inlines it for speed.
    """

    def __init__(self) -> None:
        self.channels: list[LiveChannel] = []
        """Exactly those channels whose `messages` are not empty, in the order of their first message."""
        self.acks: list[bytes] = []
        """Byte strings that concatenate to the NATS messages that acknowledge the publishes."""
        self.size: int = 0
        """The approximate size of the messages, the PubAcks and the operations for the same entry, in bytes."""
        self.timestamp_ns: int = 0
        """The wall clock in Unix nanoseconds. New messages get this timestamp, unless their channel is ahead."""
        self.timestamp_field: bytes = b"(\0"
        """`timestamp_ns`, encoded as a field of MsgProto."""

    def set_clock(self, now_ns: int) -> None:
        self.timestamp_ns = now_ns
        self.timestamp_field = b"(" + varint(now_ns)

    def append(self, channel: LiveChannel, messages: list[bytes], size: int) -> None:
        """Add one or more encoded messages that have the channel's next sequences, and count them as `size` bytes."""
        if not channel.messages:
            self.channels.append(channel)
        channel.messages += messages
        channel.seq += len(messages)
        self.size += size

    def publish(self, channel: LiveChannel, head: bytes, body: bytes, size: int) -> None:
        """Append a message with the next sequence and the current timestamp, given its `LiveChannel.fields`."""
        if channel.timestamp_ns > self.timestamp_ns:
            timestamp = b"(" + varint(channel.timestamp_ns)
        else:
            channel.timestamp_ns, timestamp = self.timestamp_ns, self.timestamp_field
        message = b"".join((b"\x08", varint(channel.seq + 1), head, body, timestamp))
        self.append(channel, [message], size + 64)  # the constant stands for the fields added here and the PubAck

    def take(self) -> tuple[list[ChannelMessages], list[bytes]]:
        """Empty the batch, and return its messages and its PubAcks."""
        messages = []
        for channel in self.channels:
            messages.append((channel, channel.seq + 1 - len(channel.messages), channel.messages, channel.timestamp_ns))
            channel.messages = []
        acks = self.acks
        self.channels = []
        self.acks = []
        self.size = 0
        return messages, acks
