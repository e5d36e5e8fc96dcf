"""Builds the NATS frames that publish a channel's messages to its stream, and reads their headers and acks. Pure.

`Framer` is the mirror's. A crossing appends messages with the same functions, but with other headers.
"""

import json
from base64 import b64encode
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from secrets import token_hex
from typing import Any, Final, NamedTuple

from server.extensions.jetstream.client.api import RECORD_OVERHEAD_BYTES, JetStreamError, error_from_reply
from server.extensions.jetstream.records.mirror_pb2 import StoredMessage
from server.nats.lines import hpub_head
from server.nats.reader import Received, header_value
from store.entries.stream_offset import HasOffset

BATCH_MIN: Final = 16
"""Fewer messages are written singly, because a stream with one replica creates a file store for each batch."""

BATCH_MAX_BYTES: Final = 1024 * 1024

HEADERS_MAX_BYTES: Final = 65535
"""JetStream's limit for the size of a message's headers."""

FILE_RECORD_MAX_BYTES: Final = 32 * 1024 * 1024
"""The largest record that a file stream stores, whatever `max_payload` allows."""

_HEADERS: Final = b"NATS/1.0\r\n%b\r\n"
_STAMP: Final = b"Stan-Sequence: %d\r\nStan-Timestamp: %d\r\n%b"

_BATCH_HEADERS_BYTES: Final = 128
"""An upper bound for the size of the headers that a batch adds to a message."""

Record = tuple[bytes, bytes]
"""The `Stan-` header lines and the payload of a message."""


class HeaderStamp(NamedTuple):
    """What the headers of a message in a stream reveal about its origin."""

    sequence: int | None
    """The message's sequence in its channel, or None if no mirror wrote it."""
    timestamp_ns: int = 0
    """The message's timestamp in its channel, or 0 if the message has no `Stan-Timestamp` header."""
    stored_ns: int = 0
    """The time at which JetStream stored the message, by this node's clock."""
    is_marker: bool = False
    """Whether JetStream itself wrote the message, to record that the earlier ones were removed."""


def stamp_of(headers: bytes, stored_ns: int = 0) -> HeaderStamp:
    sequence, timestamp_ns = header_number(headers, b"Stan-Sequence"), header_number(headers, b"Stan-Timestamp")
    is_marker = header_value(headers, b"Nats-Marker-Reason") is not None
    return HeaderStamp(sequence, timestamp_ns or 0, stored_ns, is_marker)


def header_number(headers: bytes, name: bytes) -> int | None:
    digits = header_value(headers, name) or b""
    return int(digits) if digits.isdigit() and len(digits) <= 20 else None


def reply_header(reply: bytes) -> bytes:
    """Return the header line for a publisher's reply field, which can contain any bytes.

    A value is encoded if a NATS client would not read it back unchanged, or if it contains a JetStream header's name.
    """
    text = reply.decode(errors="surrogateescape")
    if text.isprintable() and text == text.strip() and "Nats-" not in text:
        return b"Stan-Reply: %b\r\n" % reply
    return b"Stan-Reply-Base64: %b\r\n" % b64encode(reply)


def message_max_bytes(max_payload: int, config: Mapping[str, Any], subject: str) -> int:
    """Return the size limit for the headers and payload of one message in a stream with `config`."""
    overhead = RECORD_OVERHEAD_BYTES + len(subject.encode())
    sizes = [max_payload, config.get("max_msg_size", -1), config["max_bytes"] - overhead]
    if config["storage"] == "file":
        sizes.append(FILE_RECORD_MAX_BYTES - overhead)
    return int(min(size for size in sizes if size > 0))


def first_fitting(choices: Iterable[bytes], data: bytes, max_bytes: int) -> bytes | None:
    """Return the first choice of header lines with which a message fits `max_bytes`, or None if there is none."""
    return next((lines for lines in choices if _fits(len(_HEADERS % lines), data, max_bytes)), None)


def _fits(header_bytes: int, data: bytes, max_bytes: int) -> bool:
    return header_bytes <= HEADERS_MAX_BYTES and header_bytes + len(data) <= max_bytes


def frame_of(head: bytes, lines: bytes, data: bytes) -> bytes:
    headers = _HEADERS % lines
    return b"%b%d %d\r\n%b%b\r\n" % (head, len(headers), len(headers) + len(data), headers, data)


class Framer(HasOffset):
    """Builds the frames for one stream. All its sequence arguments are channel sequences."""

    def __init__(self, subject: str, inbox: str, stream: bytes, offset: int, max_bytes: int) -> None:
        self.offset = offset
        self.max_bytes = max_bytes
        """The size limit for the headers and payload of one message."""
        self._head, self._silent_head = hpub_head(subject, inbox), hpub_head(subject)
        self._expected_stream = b"Nats-Expected-Stream: %b\r\n" % stream

    def records(self, first: int, messages: Sequence[bytes]) -> list[Record]:
        """Return the records of consecutive stored messages, up to the first one that is too large for a batch."""
        result, spare = [], len(self._condition(first)) + len(self._expected_stream) + _BATCH_HEADERS_BYTES
        for seq, stored in enumerate(map(StoredMessage.FromString, messages), first):
            reply, data = stored.reply, stored.data
            lines = _STAMP % (seq, stored.timestamp, reply and reply_header(reply))
            if not _fits(len(lines) + spare, data, self.max_bytes):
                break
            result.append((lines, data))
        return result

    def alone(self, seq: int, message: bytes) -> tuple[bytes, bool] | None:
        """Return the frame of a large message, and whether it has all headers, or None if it is too large."""
        stored = StoredMessage.FromString(message)
        reply = stored.reply and reply_header(stored.reply)
        bare = self._condition(seq) + b"Stan-Sequence: %d\r\n" % seq
        whole = self._condition(seq) + _STAMP % (seq, stored.timestamp, reply) + self._expected_stream
        lines = first_fitting((whole, bare + reply, bare), stored.data, self.max_bytes)
        return None if lines is None else (frame_of(self._head, lines, stored.data), lines is whole)

    def placeholders(self, first: int, last: int, start: int) -> list[Record]:
        """Return empty records, marked `Stan-Lost`, that keep the sequences aligned where messages are missing.

        `start` is the first channel sequence with the current offset. Records before it have `Stan-Sequence: 0`.
        """
        lost = b"Stan-Sequence: %d\r\nStan-Lost: true\r\n"
        return [(lost % (seq if seq >= start else 0), b"") for seq in range(first, last + 1)]

    def frames(self, first: int, records: Sequence[Record]) -> list[bytes]:
        """Return the frames of one write. It has only the first record if there are too few for a batch."""
        if len(records) < BATCH_MIN and sum(len(data) for _, data in records[1:]) < BATCH_MAX_BYTES // 4:
            lines, data = records[0]
            return [frame_of(self._head, self._condition(first) + lines + self._expected_stream, data)]

        condition = self._condition(first) + self._expected_stream
        batch = b"Nats-Batch-Id: %b\r\nNats-Batch-Sequence: %%d\r\n" % token_hex(6).encode()
        result = []
        for number, (lines, data) in enumerate(records, 1):
            head, lines = self._silent_head, condition + lines + batch % number
            if number == len(records):
                head, lines = self._head, lines + b"Nats-Batch-Commit: 1\r\n"
            result.append(frame_of(head, lines, data))
            condition = b""
        return result

    def _condition(self, first: int) -> bytes:
        return b"Nats-Expected-Last-Sequence: %d\r\n" % self.in_stream(first - 1)


def acked_sequences(received: Received) -> list[int]:
    """Return the stream sequences in JetStream's replies to publishes. Raises JetStreamError if one was refused."""
    if received.no_responders:
        raise JetStreamError("no responders: JetStream is unreachable, or the stream is missing or leaderless")
    sequences = []
    for payload in received.payloads:
        with suppress(ValueError, LookupError, TypeError, AttributeError):  # a core NATS subscriber can reply too
            ack = json.loads(payload)
            if "error" in ack:
                raise error_from_reply(ack["error"])
            if "stream" in ack:
                sequences.append(int(ack["seq"]))
    if 0 in sequences:  # a replicated stream of NATS 2.10 takes the retry of a refused message for a duplicate
        raise JetStreamError("JetStream replied with sequence 0, so it has not stored a message")
    return sequences
