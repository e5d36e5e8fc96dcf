"""Publishes a channel's owed messages to its stream, with headers that mark them as appended (O1330).

Applications publish at the same time, so these copies get no fixed sequences. They have the header `Stan-Appended`
instead of `Stan-Sequence`, so that every search for the end of the mirror treats them as an application's.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from server.config.units import quote
from server.errors import NatsUnavailableError
from server.extensions.jetstream.client.api import NOT_CONNECTED, REQUEST_TIMEOUT_S, JetStreamError
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying.frames import (
    acked_sequences,
    first_fitting,
    frame_of,
    header_number,
    message_max_bytes,
    reply_header,
)
from server.extensions.jetstream.records.mirror_pb2 import StoredMessage
from server.nats.lines import hpub_head
from server.nats.link import Link, new_inbox
from server.nats.reader import Received
from server.protocol.sublist import Sublist

_REQUIRED: Final = b"Stan-Appended: %d\r\nStan-Timestamp: %d\r\n"
_OPTIONAL: Final = b"Nats-Msg-Id: stan.%d.%d\r\nNats-Expected-Stream: %b\r\n"


def appended_sequence(headers: bytes) -> int:
    """Return the channel sequence in the headers of an appended copy, or 0 for any other message."""
    return header_number(headers, b"Stan-Appended") or 0


def subject_of(config: Info, prefix: str, channel: str) -> str:
    """Return the subject on which the channel was mirrored to a stream. Raises JetStreamError."""
    subjects = config.get("subjects") or ()
    if Sublist(subjects).entry_of(prefix + channel) is not None:
        return prefix + channel
    # The prefix may have left the configuration together with the mirror.
    fitting: list[str] = [one for one in subjects if one.endswith(channel) and not {"*", ">"} & set(one.split("."))]
    if len(fitting) != 1:
        raise JetStreamError(
            f"the subjects of the stream do not include {quote(prefix + channel)}: restore the earlier "
            "jetstream.prefix, or add that subject to the stream (nats stream edit)"
        )
    return fitting[0]


def framed(seq: int, message: bytes, stream: str, max_bytes: int) -> bytes | None:
    """Return the sizes, headers and payload that append a stored message, or None if it exceeds `max_bytes`.

    Like a mirror, this omits optional headers rather than the message.
    """
    stored = StoredMessage.FromString(message)
    optional = _OPTIONAL % (seq, stored.timestamp, stream.encode())
    reply = stored.reply and reply_header(stored.reply)
    choices = (_REQUIRED % (seq, stored.timestamp) + more for more in (optional + reply, reply, optional, b""))
    lines = first_fitting(choices, stored.data, max_bytes)
    return None if lines is None else frame_of(b"", lines, stored.data)


async def publish(link: Link, config: Info, subject: str, messages: Mapping[int, bytes]) -> tuple[int, list[int]]:
    """Append stored messages, by channel sequence, to the stream with `config`. Raises JetStreamError.

    Return the stream sequence of the last copy, or 0, and the channel sequences of the messages that are too large.
    """
    max_bytes = message_max_bytes(link.connection.max_payload, config, subject)

    inbox = new_inbox()
    head = hpub_head(subject, inbox)
    frames, too_large = [], []
    for seq, message in messages.items():
        if (frame := framed(seq, message, config["name"], max_bytes)) is None:
            too_large.append(seq)
        else:
            frames.append(head + frame)
    return (await _send(link, subject, inbox, frames) if frames else 0), too_large


async def _send(link: Link, subject: str, inbox: str, frames: list[bytes]) -> int:
    """Return the highest stream sequence of `frames` once JetStream has acknowledged them all."""
    sequences: list[int] = []
    errors: list[JetStreamError] = []
    has_acks = asyncio.Event()

    def on_acks(received: Received) -> None:
        try:
            sequences.extend(acked_sequences(received))
        except JetStreamError as error:
            errors.append(error)
        has_acks.set()

    sid = link.listen_to_reads(inbox, on_acks)
    try:
        with suppress(TimeoutError):  # after a stall of this process, the acks and the timeout come together
            async with asyncio.timeout(REQUEST_TIMEOUT_S) as timeout:
                await _write(link, subject, frames)
                while not errors and len(sequences) < len(frames):
                    await has_acks.wait()
                    has_acks.clear()
                    # JetStream may fsync each message, so all of them can take much longer on a slow volume.
                    timeout.reschedule(asyncio.get_running_loop().time() + REQUEST_TIMEOUT_S)
    finally:
        link.unsubscribe(sid)
    if errors:
        raise errors[0]
    if len(sequences) < len(frames):
        raise JetStreamError(f"JetStream did not acknowledge messages within {REQUEST_TIMEOUT_S:.0f} s")
    return max(sequences)


async def _write(link: Link, subject: str, frames: list[bytes]) -> None:
    """Send `frames`. Raises JetStreamError at once if NATS denies `subject`, since no copying runs until a timeout."""
    optional = link.connection.optional_subjects
    optional.add(subject, "the stream does not get the messages of its channel")
    optional.denied.discard(subject)
    if not link.write(frames):
        raise JetStreamError(NOT_CONNECTED)
    try:
        await link.connection.barrier()  # a denial precedes the PONG
    except NatsUnavailableError as error:
        raise JetStreamError(NOT_CONNECTED) from error
    if subject in optional.denied:
        raise JetStreamError(
            f"NATS does not permit this server to publish to {quote(subject)}: grant that permission, because copying "
            "stops before the channel's limits would remove those messages. Only if nobody needs them, purge them "
            "from the channel instead"
        )
