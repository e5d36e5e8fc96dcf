"""Publishes messages that originate in the server itself. Pure."""

from server.broker.ingest.core import Core
from server.broker.ingest.live_channel import LiveChannel
from store.entries.message import varint


def add_message(core: Core, channel: LiveChannel, reply: str, data: bytes) -> None:
    """Publish a message that the server itself produced, by adding it to the next Raft log entry. No PubAck is sent.

    An operation that the caller adds before yielding to the event loop follows the message in the same log entry. If
    the caller adds no operation, it must call `Batches.kick` to have the entry proposed. Do not call this after the
    leader has stopped proposing entries.
    """
    now_ns = core.wall_ns()
    if now_ns > core.last_timestamp_ns or not core.timestamp_field:
        core.last_timestamp_ns = max(core.last_timestamp_ns, now_ns)
        core.timestamp_field = b"(" + varint(core.last_timestamp_ns)
    if not channel.messages:
        core.dirty.append(channel)
    head, body = channel.fields(reply, data)
    channel.add(head, body, core.timestamp_field)
    core.batch_bytes += len(head) + len(body) + 64
