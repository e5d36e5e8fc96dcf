"""The `read.messages` request of the data API, with which tools read stored messages over NATS.

A reply holds as many messages as fit. Its `next` field is the sequence at which the following request should start.
"""

from base64 import b64encode
from typing import Final

from server.errors import RequestError
from server.extensions.data_api.context import DataContext, Request, Verb
from server.extensions.data_api.fields import INTEGER_MAX, format_value, number, text
from store.errors import CorruptionError, UnreadableError
from store.machine.state import Channel

REPLY_MAX_BYTES: Final = 256 * 1024
"""Maximum total size of the messages in one reply, in bytes, before base64 encoding."""

ENCODING_FACTOR: Final = 2
"""Upper bound on the ratio between the size of an encoded reply and the size of the messages in it."""


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the data API's handler for `read.messages` requests, keyed by that name."""
    return {"read.messages": lambda request, done: done(_read(context, request))}


def find_channel(context: DataContext, name: str) -> Channel:
    """Return the channel called `name`, or raise RequestError if it does not exist."""
    channel = context.store.state.channels.get(name)
    if channel is None:
        raise RequestError(f"there is no channel {format_value(name)}", field="channel", value=name)
    return channel


def _read(context: DataContext, request: Request) -> dict[str, object]:
    """Return at most `count` messages of `channel`, up to sequence `to`, in their stored encoding.

    The range starts at sequence `first`, or at the first message not older than `since` (Unix nanoseconds), or covers
    the newest `last` messages. If the messages from `first` to just before `next` are corrupted, the reply has `damage`
    instead. A message too large for one reply is returned in fragments: the reply holds the bytes from `offset` on, and
    the total `size`.
    """
    channel = find_channel(context, text(request, "channel"))
    end = min(number(request, "to", default=INTEGER_MAX), channel.deliverable_seq)
    count, offset = number(request, "count", default=INTEGER_MAX), number(request, "offset", default=0)
    max_bytes = min(REPLY_MAX_BYTES, context.core.max_payload // ENCODING_FACTOR)
    first, found = _start(context, channel, request), list[bytes]()
    reply: dict[str, object] = {"end": end}
    try:
        if count and first <= end:
            first, found = context.store.read_messages(channel, first, min(count, end - first + 1), max_bytes)
    except UnreadableError as error:
        raise RequestError(str(error), field="channel", value=channel.name) from error
    except CorruptionError as error:
        next_seq = min(context.store.next_block(channel, first), end + 1)
        return reply | {"first": first, "next": next_seq, "messages": [], "damage": str(error)}
    first = min(first, end + 1)
    found = found[: end + 1 - first]
    if found and len(found[0]) > max_bytes:
        reply["size"] = len(found[0])
        found = [found[0][offset : offset + max_bytes]]
    return reply | {"first": first, "next": first + len(found), "messages": [b64encode(one).decode() for one in found]}


def _start(context: DataContext, channel: Channel, request: Request) -> int:
    last = channel.deliverable_seq
    if "first" in request:
        first = number(request, "first")
        if first > last:
            available = f"messages {channel.first_seq} to {last}" if channel.first_seq <= last else "no messages"
            raise RequestError(
                f"there is no message {first} in channel {format_value(channel.name)}, which has {available}",
                field="first",
                value=first,
            )
    elif "since" in request:
        try:
            first = context.store.first_message_at_or_after(channel, number(request, "since"))
        except CorruptionError as error:
            raise RequestError(f"cannot search the channel by time: {error}", field="since", value=0) from error
    else:
        first = last + 1 - number(request, "last", default=INTEGER_MAX)
    return max(first, channel.first_seq)
