"""Encodes and decodes the records in a journal frame. Pure.

A record is one byte for its kind, followed by that kind's fields in little-endian order. An entry's command follows its
fields, and is not copied during encoding. Entries with an encrypted command have a separate kind.

Records are applied to the log in order:

    Entry     appends one entry
    Truncate  deletes the entries from an index onwards, because they conflicted with those of a newer leader
    Vote      sets the current term, and the candidate that this node voted for in it
    Reset     deletes all entries and continues after a snapshot, starting with two placeholder entries
    Trim      marks the entries below an index as no longer needed
    State     summarises all earlier records; it is the first record of every segment and appears nowhere else
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raft.constants import ENTRY_MAX_BYTES, NODE_ID_MAX_BYTES, SEALING_MAX_BYTES
from raft.errors import CorruptionError

_ENTRY: Final = struct.Struct("<BQQI")
_TRUNCATE: Final = struct.Struct("<BQ")
_VOTE: Final = struct.Struct("<BQH")
_RESET: Final = struct.Struct("<BQQQ")
_TRIM: Final = struct.Struct("<BQ")
_STATE: Final = struct.Struct("<BQQQH")

_KIND_ENTRY: Final = 1
_KIND_TRUNCATE: Final = 2
_KIND_VOTE: Final = 3
_KIND_RESET: Final = 4
_KIND_TRIM: Final = 5
_KIND_STATE: Final = 6
_KIND_SEALED_ENTRY: Final = 7
_ENTRY_KINDS: Final = (_KIND_ENTRY, _KIND_SEALED_ENTRY)

INDEX_TERM_END: Final = 17
"""Offset in an entry record's header at which the index and term fields end."""

_NO_VOTE: Final = 0xFFFF
"""The value that replaces the length of the candidate's node ID if this node has not voted in the term."""
assert NODE_ID_MAX_BYTES < _NO_VOTE


@dataclass(frozen=True, slots=True)
class EntryRecord:
    """An on-disk record that appends one entry to the Raft log. The first byte of `command` is the entry's type."""

    index: int
    term: int
    command: bytes
    is_sealed: bool = False
    """Whether `command` is encrypted."""


@dataclass(frozen=True, slots=True)
class TruncateRecord:
    """Deletes the log entries from `index` onwards."""

    index: int


@dataclass(frozen=True, slots=True)
class VoteRecord:
    """Sets the current term, and the candidate that this node voted for in it."""

    term: int
    voted_for: str | None


@dataclass(frozen=True, slots=True)
class ResetRecord:
    """A journal record that discards the whole Raft log, so that it continues after a snapshot ending at `index`.

    The log is left with two empty placeholders, for entries `index` - 1 and `index`, whose effects are in the store.
    """

    index: int
    term: int
    previous_term: int


@dataclass(frozen=True, slots=True)
class TrimRecord:
    """Marks the log entries below `index` as no longer needed."""

    index: int


@dataclass(slots=True)
class StateRecord:
    """The first record of each segment: the term, the vote and the range of needed entries at that point."""

    term: int
    voted_for: str | None
    first_index: int
    next_index: int


type Record = EntryRecord | TruncateRecord | VoteRecord | ResetRecord | TrimRecord | StateRecord


def encode_entry_header(command: bytes, index: int, term: int) -> bytes:
    """Return the record header that precedes `command`. It runs once per entry, so it must be fast."""
    return _ENTRY.pack(_KIND_ENTRY, index, term, len(command))


def is_entry_header(part: bytes) -> bool:
    """Return whether `part`, a buffer of a write group, is an unencrypted entry's header. Its command follows it."""
    return part[0] == _KIND_ENTRY


def encode_sealed_header(header: bytes, length: int) -> bytes:
    """Convert the header of an unencrypted entry into the header for its encrypted command of `length` bytes."""
    _, index, term, _ = _ENTRY.unpack(header)
    return _ENTRY.pack(_KIND_SEALED_ENTRY, index, term, length)


def index_term_from_header(header: bytes) -> bytes:
    """Return the bytes of an entry header that encode the index and term. Encryption authenticates these bytes."""
    return header[1:INDEX_TERM_END]


def encode_index_term(index: int, term: int) -> bytes:
    """Encode an index and term as in an entry's header. Decryption checks these bytes as authenticated data."""
    return encode_entry_header(b"", index, term)[1:INDEX_TERM_END]


def encode_truncate(index: int) -> bytes:
    return _TRUNCATE.pack(_KIND_TRUNCATE, index)


def encode_vote(term: int, voted_for: str | None) -> bytes:
    length, name = _encode_name(voted_for)
    return _VOTE.pack(_KIND_VOTE, term, length) + name


def encode_reset(index: int, term: int, previous_term: int) -> bytes:
    return _RESET.pack(_KIND_RESET, index, term, previous_term)


def encode_trim(index: int) -> bytes:
    return _TRIM.pack(_KIND_TRIM, index)


def encode_state(state: StateRecord) -> bytes:
    length, name = _encode_name(state.voted_for)
    return _STATE.pack(_KIND_STATE, state.term, state.first_index, state.next_index, length) + name


def decode_records(content: bytes, end: int, *, file: Path, offset: int) -> Iterator[Record]:
    """Yield the records in the first `end` bytes of `content`, the content of a frame with a valid checksum.

    `file` and `offset` locate the content for error messages. Raises CorruptionError for a record that is invalid in
    this format version.
    """
    return (record for record, _ in locate_records(content, end, file=file, offset=offset))


def locate_records(content: bytes, end: int, *, file: Path, offset: int) -> Iterator[tuple[Record, int]]:
    """Yield the same records as `decode_records`, each with the offset in `file` at which it ends."""
    at = 0
    while at < end:
        kind = content[at]
        fields = _FIELDS.get(kind)
        if fields is None:
            raise CorruptionError(file, offset + at, expected="a record kind of 1 to 7", found=str(kind))
        body = at + fields.size
        if body > end:
            raise _truncated_record_error(file, offset + at, fields.size, end - at)

        values = fields.unpack_from(content, at)[1:]
        length = _payload_length(kind, values)
        if length > _LENGTH_MAX[kind]:
            raise CorruptionError(file, offset + at, expected=f"at most {_LENGTH_MAX[kind]} bytes", found=str(length))
        if body + length > end:
            raise _truncated_record_error(file, offset + at, fields.size + length, end - at)

        stop = body + length
        yield _decode_record(kind, values, content[body:stop], file=file, offset=offset + at), offset + stop
        at = stop


_FIELDS: Final = {
    _KIND_ENTRY: _ENTRY,
    _KIND_TRUNCATE: _TRUNCATE,
    _KIND_VOTE: _VOTE,
    _KIND_RESET: _RESET,
    _KIND_TRIM: _TRIM,
    _KIND_STATE: _STATE,
    _KIND_SEALED_ENTRY: _ENTRY,
}
_LENGTH_MAX: Final = dict.fromkeys(_FIELDS, 0) | {
    _KIND_ENTRY: ENTRY_MAX_BYTES,
    _KIND_SEALED_ENTRY: ENTRY_MAX_BYTES + SEALING_MAX_BYTES,
    _KIND_VOTE: NODE_ID_MAX_BYTES,
    _KIND_STATE: NODE_ID_MAX_BYTES,
}
"""Maximum length in bytes of the variable-length payload of each record kind."""


def _payload_length(kind: int, values: tuple[int, ...]) -> int:
    """Return the length of the command or node ID that follows a record's fixed fields, given their `values`."""
    if kind in _ENTRY_KINDS:
        return values[-1]
    if kind in (_KIND_VOTE, _KIND_STATE):
        return 0 if values[-1] == _NO_VOTE else values[-1]
    return 0


def _decode_record(kind: int, values: tuple[int, ...], payload: bytes, *, file: Path, offset: int) -> Record:
    if kind in _ENTRY_KINDS:
        index, term, _ = values
        return EntryRecord(index, term, payload, is_sealed=kind == _KIND_SEALED_ENTRY)
    if kind == _KIND_TRUNCATE:
        return TruncateRecord(*values)
    if kind == _KIND_VOTE:
        term, length = values
        return VoteRecord(term, _decode_name(length, payload, file, offset))
    if kind == _KIND_RESET:
        return ResetRecord(*values)
    if kind == _KIND_TRIM:
        return TrimRecord(*values)
    term, first_index, next_index, length = values
    return StateRecord(term, _decode_name(length, payload, file, offset), first_index, next_index)


def _encode_name(name: str | None) -> tuple[int, bytes]:
    """Return the length field and the bytes for the node ID of a vote. None means that there is no vote."""
    if name is None:
        return _NO_VOTE, b""
    encoded = name.encode()
    if len(encoded) > NODE_ID_MAX_BYTES:
        raise ValueError(f"node ID is too long at {len(encoded)} bytes: allowed: at most {NODE_ID_MAX_BYTES}")
    return len(encoded), encoded


def _decode_name(length: int, encoded: bytes, file: Path, offset: int) -> str | None:
    if length == _NO_VOTE:
        return None
    try:
        return encoded.decode()
    except UnicodeDecodeError as error:
        raise CorruptionError(file, offset, expected="a node ID in UTF-8", found=repr(encoded)) from error


def _truncated_record_error(file: Path, offset: int, expected: int, actual: int) -> CorruptionError:
    return CorruptionError(file, offset, expected=f"a record of {expected} bytes", found=f"{actual} bytes")
