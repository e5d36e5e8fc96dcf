"""Encodes and decodes the messages that cluster members exchange. Pure.

Layout:

    u32 little-endian length of the head | head | raw bytes

The head is protobuf (wire.proto) and includes the format version. The raw bytes are the concatenated commands of an
append's entries, or the data of a snapshot chunk. They are never copied during encoding.

Incoming messages are validated completely. A decoded append satisfies every invariant that the log relies on, except
those that depend on the log's content.
"""

import struct
from collections.abc import Sequence
from typing import Final, get_args, get_type_hints

import google_crc32c
from google.protobuf.message import DecodeError

from raft.constants import ENTRY_MAX_BYTES
from raft.engine.codec import CONFIGURATION, NO_OP, REGULAR
from raft.errors import WireError
from raft.history import decode_history
from raft.journal.log import LogEntry
from raft.messages import (
    SNAPSHOT_ID_BYTES,
    SNAPSHOT_KEY_MAX_BYTES,
    AppendEntries,
    AppendResponse,
    Message,
    PreVoteRequest,
    SnapshotChunk,
    SnapshotGone,
    SnapshotOffer,
    SnapshotRequest,
    VoteRequest,
)
from store.codec import codec_of, oneof_codecs

from . import wire_pb2 as pb

WIRE_FORMAT_VERSION: Final = 1
"""Version of the message format. Messages of any other version are rejected."""

MESSAGE_MAX_BYTES: Final = ENTRY_MAX_BYTES + 1024 * 1024
"""Maximum size of an encoded message in bytes. It allows for one maximal entry, small ones before it, and the head."""

INTEGER_MAX: Final = 2**63 - 1
"""Maximum value of a term, index, size or other integer in a message: the largest signed 64-bit integer."""

REASON_MAX_BYTES: Final = 1024
"""Maximum length of the reason in a `SnapshotGone` message, in bytes of UTF-8."""

_LENGTH: Final = struct.Struct("<I")
_SNAPSHOT_ID_SIZES: Final = (0, SNAPSHOT_ID_BYTES)
_COMMAND_TYPES: Final = frozenset({REGULAR[0], NO_OP[0], CONFIGURATION[0]})

type _Raw = bytes | memoryview


def encode(message: Message) -> list[bytes | memoryview]:
    """Encode `message` as a list of buffers to be sent in order. Commands and chunk data are referenced, not copied.

    A reason longer than `REASON_MAX_BYTES` is truncated.
    """
    head = pb.MessageHead(version=WIRE_FORMAT_VERSION)
    raw = _write_append(head, message) if isinstance(message, AppendEntries) else _write_other(head, message)
    data = head.SerializeToString()
    return [_LENGTH.pack(len(data)) + data, *raw]


def decode(data: bytes | memoryview, *more: bytes | memoryview) -> Message:
    """Decode and validate a message from its fragments, `data` and `more`. The result holds no memoryview of them.

    Raises WireError with the invalid field, its value and the allowed values.
    """
    if more and len(data) < _LENGTH.size + int.from_bytes(data[: _LENGTH.size], "little"):
        # The head itself is fragmented.
        data = b"".join((data, *more))
        more = ()
    head, start = _read_head(data)
    if more:
        # Leave the head out. If the message has one entry, the result is then its command, and needs no second copy.
        data = b"".join((memoryview(data)[start:], *more))
        start = 0

    kind = head.WhichOneof("kind")
    if kind is None:
        raise WireError(f"cannot decode a Raft message: kind of message is unknown; allowed: {', '.join(_READERS)}")
    if kind == "append":
        return _read_append(head, data, start)
    if kind == "snapshot_chunk":
        return _checked(_READERS[kind](head, bytes(data[start:])))
    if len(data) != start:
        raise WireError(f"unexpected data after the message head: raw bytes of {kind}: {len(data) - start}; allowed: 0")
    return _checked(_READERS[kind](head))


def check_integer(field: str, value: int, low: int = 0, high: int = INTEGER_MAX) -> int:
    """Return `value` if it is between `low` and `high` inclusive, and raise WireError otherwise."""
    if not low <= value <= high:
        raise WireError(f"{field} {value}; allowed: {low} to {high}")
    return value


def check_integers(*fields: tuple[str, int, int, int]) -> None:
    """Raise WireError unless each (name, value, minimum, maximum) is in range. One call for all fields is faster."""
    for field, value, low, high in fields:
        if not low <= value <= high:
            check_integer(field, value, low, high)


def _read_head(data: _Raw) -> tuple[pb.MessageHead, int]:
    """Decode a message's protobuf head, and return it with the offset at which the raw bytes start."""
    if len(data) < _LENGTH.size:
        raise WireError(f"truncated Raft message of {len(data)} bytes; allowed: at least {_LENGTH.size}")
    end = _LENGTH.size + _LENGTH.unpack_from(data)[0]
    if end > len(data):
        raise WireError(
            f"truncated Raft message of {len(data)} bytes, whose head ends at {end}; allowed: within the message"
        )

    try:
        head = pb.MessageHead.FromString(bytes(data[_LENGTH.size : end]))
    except DecodeError as error:
        raise WireError(
            f"message head of {end - _LENGTH.size} bytes cannot be decoded: {error}; allowed: protobuf"
        ) from error
    if head.version != WIRE_FORMAT_VERSION:
        raise WireError(f"unsupported format version {head.version} of a message; allowed: {WIRE_FORMAT_VERSION}")
    return head, end


# ---- appends


def _write_append(head: pb.MessageHead, message: AppendEntries) -> Sequence[_Raw]:
    """Fill in `head` for an append, and return the commands that follow it as raw bytes."""
    target = head.append
    entries = message.entries
    if entries:
        assert entries[0].index == message.previous_index + 1
        assert entries[-1].index == message.previous_index + len(entries)

    target.term = message.term
    target.commit_index = message.commit_index
    target.previous_index = message.previous_index
    target.previous_term = message.previous_term
    target.round = message.round
    target.leadership = message.leadership
    target.is_patient = message.is_patient
    if message.history:
        target.history = message.history

    commands, _, terms = zip(*entries, strict=True) if entries else ((), (), ())
    assert all(commands)
    target.terms.extend(terms)
    target.sizes.extend(map(len, commands))
    return commands


def _read_append(message: pb.MessageHead, data: _Raw, start: int) -> AppendEntries:
    """Validate an append's head, and cut its entries out of `data`, in which the commands begin at `start`."""
    head = message.append
    term = head.term
    previous_index = head.previous_index
    previous_term = head.previous_term
    commit_index = head.commit_index
    round_number = head.round
    terms = head.terms[:]
    sizes = head.sizes[:]
    leadership = head.leadership
    history = head.history

    check_integers(
        ("term", term, 0, INTEGER_MAX),
        ("previous_index", previous_index, 1, INTEGER_MAX - len(sizes)),
        ("previous_term", previous_term, 0, term),
        ("commit_index", commit_index, 0, INTEGER_MAX),
        ("round", round_number, 0, INTEGER_MAX),
        ("leadership", leadership, 0, INTEGER_MAX),
    )
    if history:
        decode_history(history)  # only to validate it
    _check_terms(terms, previous_term, term)

    if len(sizes) != len(terms):
        raise WireError(
            f"invalid append message:"
            f" it lists the sizes of {len(sizes)} entries; allowed: {len(terms)}, one for each term"
        )
    if sizes and (min(sizes) < 1 or max(sizes) > ENTRY_MAX_BYTES):
        wrong = next(size for size in sizes if not 1 <= size <= ENTRY_MAX_BYTES)
        raise WireError(f"invalid append message: size of an entry {wrong}; allowed: 1 to {ENTRY_MAX_BYTES}")
    if sum(sizes) != len(data) - start:
        raise WireError(
            f"wrong length of entry data:"
            f" raw bytes of an append: {len(data) - start}; allowed: {sum(sizes)}, the sum of its sizes"
        )

    entries: list[LogEntry] = []
    index = previous_index
    for size, entry_term in zip(sizes, terms, strict=True):
        index += 1
        end = start + size
        command = bytes(data[start:end])
        if command[0] not in _COMMAND_TYPES:
            raise WireError(
                f"unsupported command type {command[0]} of entry {index}; allowed: {sorted(_COMMAND_TYPES)}"
            )
        entries.append(LogEntry(command, index, entry_term))
        start = end
    return AppendEntries(
        term, commit_index, previous_index, previous_term, round_number, entries, leadership, history, head.is_patient
    )


def _check_terms(terms: list[int], previous: int, last: int) -> None:
    """Raise WireError unless `terms` never decrease and all lie between `previous` and `last`."""
    if terms and (terms[0] < previous or terms[-1] > last or terms != sorted(terms)):
        # Find the offending term for the error message.
        for term in terms:
            check_integer("term of an entry", term, previous, last)
            previous = term


# ---- other messages


def _write_other(head: pb.MessageHead, message: Message) -> Sequence[_Raw]:
    raw: Sequence[_Raw] = ()
    match message:
        case AppendResponse():
            assert not (message.is_success and message.is_rejection)
        case SnapshotChunk():
            assert len(message.snapshot_id) == SNAPSHOT_ID_BYTES
            assert message.offset + len(message.data) <= message.size
            raw = (message.data,)
        case SnapshotRequest():
            assert len(message.snapshot_id) in _SNAPSHOT_ID_SIZES
        case SnapshotGone(snapshot_id, reason):
            assert len(snapshot_id) in _SNAPSHOT_ID_SIZES
            message = SnapshotGone(snapshot_id, reason.encode()[:REASON_MAX_BYTES].decode(errors="ignore"))
    _WRITERS[type(message)](head, message)
    return raw


def _checked(message: Message) -> Message:
    """Return `message` if its fields are within their bounds and consistent, and raise WireError otherwise."""
    if isinstance(message, AppendResponse) and (message.is_success or message.is_rejection):
        if message.is_success and message.is_rejection:
            raise WireError("invalid append response: both is_success and is_rejection True; allowed: one of them")
        check_integer("next_index", message.next_index, 1)

    for name, low, limiting_field in _BOUNDS[type(message)]:
        high = getattr(message, limiting_field) if limiting_field else INTEGER_MAX
        # Compared inline: every append gets a response, so a function call per integer would be measurable.
        if not low <= getattr(message, name) <= high:
            check_integer(name, getattr(message, name), low, high)

    match message:
        case VoteRequest() | PreVoteRequest() | SnapshotOffer():
            decode_history(message.history)  # only to validate it
        case SnapshotRequest(snapshot_id=snapshot_id) | SnapshotGone(snapshot_id=snapshot_id):
            if len(snapshot_id) not in _SNAPSHOT_ID_SIZES:
                raise WireError(
                    f"wrong ID length: snapshot_id of {len(snapshot_id)} bytes; allowed: 0 or {SNAPSHOT_ID_BYTES}"
                )
            if isinstance(message, SnapshotGone) and (size := len(message.reason.encode())) > REASON_MAX_BYTES:
                raise WireError(f"snapshot refusal has a reason of {size} bytes; allowed: at most {REASON_MAX_BYTES}")
        case SnapshotChunk():
            _check_chunk(message)
    return message


def _check_chunk(chunk: SnapshotChunk) -> None:
    if len(chunk.snapshot_id) != SNAPSHOT_ID_BYTES:
        raise WireError(f"wrong ID length: snapshot_id of {len(chunk.snapshot_id)} bytes; allowed: {SNAPSHOT_ID_BYTES}")
    if chunk.offset + len(chunk.data) > chunk.size:
        remaining = chunk.size - chunk.offset
        raise WireError(
            f"chunk extends past the end of the snapshot:"
            f" data of {len(chunk.data)} bytes at offset {chunk.offset}; allowed: at most {remaining}"
        )
    checksum = int(google_crc32c.value(chunk.data))
    if checksum != chunk.checksum:
        raise WireError(
            f"corrupt snapshot data: checksum {chunk.checksum:#010x} of a chunk;"
            f" allowed: {checksum:#010x}, the checksum of its data"
        )
    if len(chunk.key) > SNAPSHOT_KEY_MAX_BYTES:
        raise WireError(f"snapshot encryption key of {len(chunk.key)} bytes; allowed: at most {SNAPSHOT_KEY_MAX_BYTES}")


_READERS, _WRITERS = oneof_codecs(
    pb.MessageHead,
    get_args(Message),
    by_hand={
        AppendEntries: (_read_append, _write_append),
        SnapshotChunk: codec_of(SnapshotChunk, pb.SnapshotChunk, "data", inside="snapshot_chunk"),
    },
)

_NARROWER: Final = {
    (SnapshotOffer, "base_index"): (1, ""),
    (SnapshotOffer, "base_term"): (0, "term"),
    (SnapshotChunk, "index"): (1, ""),
    (SnapshotChunk, "offset"): (0, "size"),
}
"""The integer fields whose range is narrower than 0 to `INTEGER_MAX`. `_BOUNDS` explains the values."""

_BOUNDS: Final = {
    kind: [(name, *_NARROWER.get((kind, name), (0, ""))) for name, hint in get_type_hints(kind).items() if hint is int]
    for kind in get_args(Message)
}
"""The valid range of each integer field of each message type, for validating messages from other nodes.

Each item is (field name, minimum, name of the field whose value is the maximum). If the last name is empty, the maximum
is `INTEGER_MAX`.
"""
