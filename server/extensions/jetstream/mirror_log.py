"""Logs the events that change where a mirror's messages are, or whether they exist."""

import logging

from server.extensions.jetstream.binding import Binding
from server.extensions.jetstream.resume import StreamView
from store.machine.state import Channel

logger = logging.getLogger(__name__)


def log_position(channel: Channel, stream: StreamView, before: Binding, after: Binding, acked: int) -> None:
    """Log anything unusual about the position that a check has found. `acked` is the position before the check."""
    last = stream.last_seq
    if after.offset != before.offset:
        logger.log(
            logging.WARNING if before.stream else logging.INFO,
            'Stream "%s" ends with messages that channel "%s" does not have. Message %d follows them at '
            "sequence %d, so the offset is now %d",
            stream.name, channel.name, after.start, after.start + after.offset, after.offset,
        )  # fmt: skip
    elif last < acked:
        logger.warning(
            'Stream "%s" has lost the acknowledged messages %d to %d: mirroring them again from channel "%s"',
            stream.name, last + 1, acked, channel.name,
        )  # fmt: skip
    elif not before.stream and channel.first_seq <= last < stream.first_seq:
        logger.warning(
            'Stream "%s" is empty, but its last sequence and time fit channel "%s": continuing after message %d. '
            "If the earlier messages were never mirrored, delete the stream",
            stream.name, channel.name, last,
        )  # fmt: skip


def log_deletion(channel: Channel, stream: str, first: int, *, is_certain: bool) -> None:
    """Log that a channel was deleted, if it had unconfirmed messages. `first` follows the last confirmed one."""
    if first <= channel.last_seq:
        logger.warning(
            'Channel "%s" was deleted before stream "%s" confirmed its messages %d to %d: they %s lost',
            channel.name, stream, first, channel.last_seq, "are" if is_certain else "may be",
        )  # fmt: skip
