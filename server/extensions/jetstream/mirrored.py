"""Recognises the messages that a channel's mirror wrote, so that a source does not copy them back into the channel."""

from server.extensions.jetstream.binding import binding_of
from server.extensions.jetstream.frames import mark_of
from server.extensions.jetstream.reading import StreamMessage
from store.entries.message import timestamp_ns
from store.machine.state import Channel
from store.store import Store


def is_mirrored_from(store: Store, channel: Channel, stream: str, message: StreamMessage, *, has_copied: bool) -> bool:
    """Return whether a mirror of `channel`, or of a deleted channel of that name, wrote `message` to `stream`.

    A mirror of another channel or cluster writes the same headers. `has_copied` means that the source has taken
    messages from the stream before, so that only the channel's binding can show that it was mirrored there.
    """
    if b"Stan-Sequence" not in message.headers or (mark := mark_of(message.headers)).sequence is None:
        return False
    binding = binding_of(channel)
    offset, is_bound = 0, False  # a mirror that ran below feature level 4 left no binding, and had no offset
    if binding is not None and binding.stream == stream:
        offset, is_bound = binding.offset, True
        if message.sequence < binding.start + offset:
            return True
    if (has_copied and not is_bound) or mark.sequence + offset != message.sequence or mark.sequence > channel.last_seq:
        return False
    if mark.timestamp_ns and mark.sequence >= channel.first_seq:
        first, stored = store.read_messages(channel, mark.sequence, 1, 1)
        if stored and first == mark.sequence:  # otherwise the channel's message was lost to corruption
            return timestamp_ns(stored[0]) == mark.timestamp_ns
    if is_bound and binding is not None and 0 < binding.reversed_at <= mark.sequence:
        return False  # the channel was restored, and has reused the sequence
    return is_bound or message.subject.endswith(channel.name.encode())
