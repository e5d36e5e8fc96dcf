"""The `read.messages` request of the data API, with which tools read stored messages over NATS.

A reply holds as many messages as fit. Its `next` field is the sequence at which the following request should start.
"""

from base64 import b64encode
from typing import Final

from server.errors import RequestError
from server.extensions.port import BrokerPort, Handlers
from server.protocol.data_api import INTEGER_MAX, format_value
from server.protocol.data_requests import MessagePage, ReadMessages
from store.errors import CorruptionError, UnreadableError
from store.machine.state import Channel

REPLY_MAX_BYTES: Final = 256 * 1024
"""Maximum total size of the messages in one reply, in bytes, before base64 encoding."""

ENCODING_FACTOR: Final = 2
"""Upper bound on the ratio between the size of an encoded reply and the size of the messages in it."""


def handlers(port: BrokerPort) -> Handlers:
    return {ReadMessages: lambda request, done: done(_read(port, request))}


def _read(port: BrokerPort, request: ReadMessages) -> MessagePage:
    channel = port.admin.channel(request.channel)
    end = min(request.to, channel.deliverable_seq)
    count = INTEGER_MAX if request.count is None else request.count
    max_bytes = min(REPLY_MAX_BYTES, port.max_payload // ENCODING_FACTOR)
    first, found, size = _start(port, channel, request), list[bytes](), 0
    try:
        if count and first <= end:
            first, found = port.store.read_messages(channel, first, min(count, end - first + 1), max_bytes)
    except UnreadableError as error:
        raise RequestError(str(error), field="channel", value=channel.name) from error
    except CorruptionError as error:
        next_seq = min(port.store.next_block(channel, first), end + 1)
        return MessagePage(end=end, first=first, next=next_seq, messages=[], damage=str(error))
    first = min(first, end + 1)
    found = found[: end + 1 - first]
    if found and len(found[0]) > max_bytes:
        size = len(found[0])
        found = [found[0][request.offset : request.offset + max_bytes]]
    messages = [b64encode(message).decode() for message in found]
    return MessagePage(end=end, size=size, first=first, next=first + len(found), messages=messages)


def _start(port: BrokerPort, channel: Channel, request: ReadMessages) -> int:
    last = channel.deliverable_seq
    if request.first is not None:
        first = request.first
        if first > last:
            available = f"messages {channel.first_seq} to {last}" if channel.first_seq <= last else "no messages"
            raise RequestError(
                f"there is no message {first} in channel {format_value(channel.name)}, which has {available}",
                field="first",
                value=first,
            )
    elif request.since is not None:
        try:
            first = port.store.first_message_at_or_after(channel, request.since)
        except CorruptionError as error:
            raise RequestError(f"cannot search the channel by time: {error}", field="since", value=0) from error
    else:
        first = last + 1 - request.last
    return max(first, port.first_unexpired(channel))
