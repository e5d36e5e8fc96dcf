"""Recognises the messages that a channel's mirror wrote, so that a source does not copy them back into the channel."""

from server.extensions.jetstream.binding import binding_of
from server.extensions.jetstream.frames import mark_of
from server.extensions.jetstream.reading import StreamMessage
from store.entries.message import timestamp_ns
from store.machine.state import Channel
from store.store import Store


def is_mirrored_from(store: Store, channel: Channel, stream: str, message: StreamMessage, *, has_copied: bool) -> bool:
    """Return whether a mirror of `channel`, or of a deleted channel of that name, wrote `message` to `stream`.

    A mirror of another channel or cluster writes the same headers. `has_copied` says that the source has taken messages
    from the stream before, so that the channel's own messages are no evidence.
    """
    mark, binding = mark_of(message.headers), binding_of(channel)
    if mark.sequence is None:
        return False
    if binding is not None and binding.stream == stream:
        return message.sequence == mark.sequence + binding.offset or message.sequence < binding.start + binding.offset
    # A mirror that ran below feature level 4 left no binding, and had no offset.
    if has_copied or mark.sequence != message.sequence or mark.sequence > channel.last_seq:
        return False
    if mark.timestamp_ns and mark.sequence >= channel.first_seq:
        first, stored = store.read_messages(channel, mark.sequence, 1, 1)
        if stored and first == mark.sequence:  # otherwise the channel's message was lost to corruption
            return timestamp_ns(stored[0]) == mark.timestamp_ns
    return message.subject.endswith(channel.name.encode())
