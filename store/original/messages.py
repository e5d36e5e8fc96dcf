"""Reads a channel's messages from the original's message files (`msgs.<n>.dat`), and reports any losses. Pure.

- A message is imported byte for byte if its encoding is *canonical* (as protobuf would serialize it), which the
  original's always is.
- This server allows no gaps in sequences. A missing message is replaced by a placeholder that is never delivered:
  subscriptions skip it (B204).
- Damage raises CorruptionError, unless the reader is *salvaging*, in which case it resumes at the next intact record.
- The *index* (`msgs.<n>.idx`) has each message's offset. Bytes that it skips are neither messages nor damage.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from store.constants import BLOCK_MAX_BYTES
from store.encryption.payloads import looks_encrypted
from store.entries.block import HEADER, LENGTH_BYTES, encoded_bytes
from store.entries.message import TIMESTAMP_TAG, is_lost, lost, timestamp_ns, varint
from store.entries.message import seq as read_seq
from store.errors import CorruptionError, DecryptionError, EncryptedSourceError
from store.original.original_pb2 import Message
from store.original.record import HEAD, VERSION_FIELD, Buffer, Checksum, damage, first_offset, read_record
from store.original.recovery import Change
from store.original.slice_index import SliceIndex
from store.original.texts import readable

TIMESTAMP_BYTES: Final = 10
"""Size of a message's last protobuf field, the timestamp, with its tag. This holds for dates from 1972 to 2262."""

CANONICAL_MIN_BYTES: Final = TIMESTAMP_BYTES + 5
"""Minimum size of a message that is imported without decoding: a sequence, a one-byte subject and a timestamp."""

FILL_MAX: Final = 10_000_000
"""Maximum number of consecutive missing messages that placeholders replace. A longer gap fails the import."""

SEQ_SPAN: Final = 1 << 14
"""Size of the lookup tables of encoded sequences: the number of values that the first two bytes of a varint hold."""


class Run(NamedTuple):
    """Consecutive encoded messages that fit into one block, or a single larger message."""

    first_seq: int
    messages: list[bytes]
    offset: int
    """File offset at which the record after these messages begins."""


@dataclass(frozen=True, slots=True)
class ImportLoss:
    """Data that is missing from the import source or cannot be read. `what` describes it for the import report."""

    where: str
    """Location of the loss: a file and byte offset, or a channel."""
    what: str


@dataclass(slots=True)
class MessageReader:
    """Reads one channel's messages in order. `next_seq` is the next expected sequence, or 0 before the first."""

    channel: str
    checksum: Checksum
    is_salvaging: bool = False
    decrypt: Callable[[bytes], bytes] | None = None
    """Function that decrypts a message's payload, or None without a key. It raises DecryptionError."""
    is_plain: bool = False
    """Whether the operator has declared that no payload is encrypted, even if one looks encrypted."""
    next_seq: int = 0
    last_timestamp_ns: int = 0
    first_undecryptable: tuple[str, int] | None = None
    """File name and sequence of the first message that the key failed to decrypt."""
    losses: list[ImportLoss] = field(default_factory=list)
    changes: list[Change] = field(default_factory=list)

    @property
    def subject_field(self) -> bytes:
        """The encoded subject (protobuf field 2), which is the same in every message of the channel."""
        name = self.channel.encode()
        return b"\x12" + varint(len(name)) + name

    def read(self, data: Buffer, name: str, index: SliceIndex | None = None, start: int = 0) -> Iterator[Run]:
        """Yield the messages of the file `name`, whose content is `data`. Raises CorruptionError."""
        if self.is_salvaging and len(data) < VERSION_FIELD.size:
            self.losses.extend(
                [ImportLoss(f"{name}, byte 0", f"{len(data)} bytes: the version field is truncated")] * bool(data)
            )
            return
        offset = max(first_offset(data, name), start)
        while offset < len(data):
            if index is not None:
                offset = self._skip_unindexed(index, offset, name)
            first_seq = self.next_seq
            messages, offset = self._read_expected(data, offset, index)
            if messages:
                if self.decrypt is None and not self.is_plain:
                    _check_plain(messages[-1], name)
                self.next_seq += len(messages)
                self.last_timestamp_ns = timestamp_ns(messages[-1])
                yield Run(first_seq, messages, offset)
                continue
            try:
                parsed = self._read_one(data, offset, name)
            except CorruptionError as error:
                offset = self._resume_offset(error, data, offset, name, index)
                continue
            if parsed is None:
                return
            message, offset = parsed
            for run in self.take(message, name):
                yield run._replace(offset=offset)

    def _read_expected(self, data: Buffer, offset: int, index: SliceIndex | None) -> tuple[list[bytes], int]:
        """Return the messages from `offset` on that are intact, in sequence and canonical, and their end offset."""
        first_seq = self.next_seq
        if not first_seq:
            return [], offset
        messages, end = read_canonical_run(data, offset, first_seq, self.subject_field, self.checksum)
        if index is not None:
            end = index.trim_unindexed(first_seq, messages, end)
        if self.decrypt is None:
            return messages, end
        plain = _decrypted(messages, self.decrypt)
        return plain, end - sum(HEAD.size + len(message) for message in messages[len(plain) :])

    def _resume_offset(
        self, error: CorruptionError, data: Buffer, offset: int, name: str, index: SliceIndex | None
    ) -> int:
        """Return the offset at which to resume reading after `error` was found at `offset`.

        Raises `error` unless the reader is salvaging or all messages in the index have already been read.
        """
        if index is not None and self.next_seq > index.last_seq:
            self._note_skipped(name, offset, len(data))
            return len(data)
        if not self.is_salvaging:
            raise error
        resume_at = self._find_next(data, offset)
        self.losses.append(
            ImportLoss(error.where, f"{resume_at - offset} bytes: expected {error.expected}, found {error.found}")
        )
        return resume_at

    def _skip_unindexed(self, index: SliceIndex, offset: int, name: str) -> int:
        """Return the offset of the next message according to `index`, and report any bytes skipped after `offset`."""
        indexed = index.offset(self.next_seq or index.first_seq)
        if indexed is None or indexed <= offset:
            return offset
        self._note_skipped(name, offset, indexed)
        return indexed

    def _note_skipped(self, name: str, begin: int, end: int) -> None:
        what = f"skipped: {end - begin} bytes of an incomplete write, which the original also ignores"
        self.changes.append(Change(f"{name}, byte {begin}", what))

    def take(self, encoded: bytes, name: str) -> Iterator[Run]:
        """Yield the message `encoded` from file `name` for import, preceded by placeholders for any missing sequences.

        Nothing is yielded if its sequence was already read. Raises CorruptionError.
        """
        seq = read_seq(encoded)
        if self.next_seq and seq < self.next_seq:
            return
        if self.next_seq and seq > self.next_seq:
            yield from self.fill(seq - 1, timestamp_ns(encoded), name)
        self.next_seq = seq + 1
        self.last_timestamp_ns = timestamp_ns(encoded)
        yield Run(seq, [encoded], 0)

    def fill(self, last_seq: int, time_ns: int, name: str) -> Iterator[Run]:
        """Yield placeholders for the missing messages from `next_seq` to `last_seq`.

        Raises CorruptionError if the reader is not salvaging, or the gap exceeds FILL_MAX.
        """
        first_seq = self.next_seq
        count = last_seq + 1 - first_seq
        actual = f"a gap from {first_seq} to {last_seq}"
        if not self.is_salvaging or count > FILL_MAX:
            raise CorruptionError(f'{name}, channel "{self.channel}"', f"a message with sequence {first_seq}", actual)
        self.losses.append(
            ImportLoss(name, f'messages {first_seq} to {last_seq} of channel "{self.channel}": subscriptions skip them')
        )
        placeholder = lost(time_ns)
        step = BLOCK_MAX_BYTES // encoded_bytes(1, len(placeholder))
        for begin in range(first_seq, last_seq + 1, step):
            self.next_seq = min(begin + step, last_seq + 1)
            yield Run(begin, [placeholder] * (self.next_seq - begin), 0)

    def _read_one(self, data: Buffer, offset: int, name: str) -> tuple[bytes, int] | None:
        """Decode the record at `offset`. Return its canonical message and its end offset, or None at end of file."""
        record = read_record(data, offset, name, self.checksum, is_typed=False)
        if record is None:
            return None
        return self.accepted(record.payload, name, offset), offset + HEAD.size + len(record.payload)

    def accepted(self, payload: bytes, name: str, offset: int) -> bytes:
        """Validate and decrypt a message stored by the original, and return its canonical encoding.

        The message must belong to the channel and have the next sequence or a later one. Raises CorruptionError.
        """
        try:
            message = Message.FromString(payload)
        except DecodeError:
            raise damage(name, offset, "a message", "something else") from None
        if message.subject != self.channel:
            raise damage(
                name, offset, f'a message of channel "{self.channel}"', f'one of channel "{readable(message.subject)}"'
            )
        seq = message.sequence
        if seq < max(self.next_seq, 1):
            raise damage(name, offset, f"sequence {max(self.next_seq, 1)}", f"{seq}")
        if self.decrypt is not None and message.data:
            try:
                message.data = self.decrypt(message.data)
            except DecryptionError as error:
                # Otherwise it predates encryption, and only begins with a cipher number by chance.
                if looks_encrypted(message.data, seq):
                    self.first_undecryptable = self.first_undecryptable or (name, seq)
                    expected = f"message {seq} to be unencrypted or encrypted with the given key"
                    raise damage(name, offset, expected, str(error)) from error
        message.DiscardUnknownFields()
        encoded = message.SerializeToString()
        if self.decrypt is None and not self.is_plain:
            _check_plain(encoded, name)
        return encoded

    def _find_next(self, data: Buffer, offset: int) -> int:
        """Return the offset of the next intact record after `offset`, or the file's length if there is none.

        The search looks for the channel's name, which is preceded in a record only by the header and the sequence.
        """
        subject_field = self.subject_field
        field_at = data.find(subject_field, offset + 1)
        while field_at >= 0:
            for begin in range(field_at - 2, max(field_at - 12, offset + HEAD.size), -1):
                if data[begin] == 0x08 and _is_intact(data, begin - HEAD.size, self.checksum):
                    return begin - HEAD.size
            field_at = data.find(subject_field, field_at + 1)
        return len(data)


def packed(runs: Iterable[Run]) -> Iterator[Run]:
    """Merge consecutive runs of messages into the longest runs that still fit into a block."""
    messages: list[bytes] = []
    first_seq = size = 0
    for run in runs:
        run_size = sum(map(len, run.messages))
        is_full = encoded_bytes(len(messages) + len(run.messages), size + run_size) > BLOCK_MAX_BYTES
        is_next = run.first_seq == first_seq + len(messages)
        if messages and (is_full or not is_next or is_lost(run.messages[0]) != is_lost(messages[0])):
            yield Run(first_seq, messages, run.offset)
            messages, size = [], 0
        if not messages:
            first_seq = run.first_seq
        messages += run.messages
        size += run_size
    if messages:
        yield Run(first_seq, messages, 0)


def read_canonical_run(
    data: Buffer, offset: int, seq: int, subject_field: bytes, checksum: Checksum
) -> tuple[list[bytes], int]:
    """Read up to one block of messages that can be imported without re-encoding. Return them and their end offset.

    Reading stops at the first record that is truncated, fails its checksum, is out of sequence or is not in canonical
    protobuf encoding. This fast path runs for every imported message, so the loop uses local names. It takes about 0.7
    microseconds per message.
    """
    messages: list[bytes] = []
    add = messages.append
    unpack = HEAD.unpack_from
    end = len(data)
    remaining_bytes = BLOCK_MAX_BYTES - HEADER.size
    table = _LOW if seq >= SEQ_SPAN else _SMALL
    rest = (varint(seq >> 14) if seq >= SEQ_SPAN else b"") + subject_field
    for low in range(seq % SEQ_SPAN, SEQ_SPAN):
        if offset + 8 > end:
            break
        size, expected = unpack(data, offset)
        start = offset + 8
        stop = start + size
        message = data[start:stop]
        remaining_bytes -= size + LENGTH_BYTES
        if (
            stop > end
            or (remaining_bytes < 0 and messages)
            or size < CANONICAL_MIN_BYTES
            or checksum(message) != expected
            or not message.startswith(table[low] + rest)
            or message[-TIMESTAMP_BYTES] != TIMESTAMP_TAG
        ):
            break
        add(message)
        offset = stop
    return messages, offset


_SMALL: Final = [b"\x08" + varint(seq) for seq in range(SEQ_SPAN)]
"""The encoded sequence field (protobuf field 1) for each sequence below SEQ_SPAN."""

_LOW: Final = [bytes((0x08, low & 0x7F | 0x80, low >> 7 | 0x80)) for low in range(SEQ_SPAN)]
"""The first three bytes of the encoded sequence field for sequences of 16384 and up, indexed by `seq % SEQ_SPAN`."""


def _decrypted(messages: list[bytes], decrypt: Callable[[bytes], bytes]) -> list[bytes]:
    """Return the messages with their payloads decrypted, up to the first one that the slow path must report."""
    plain = []
    with suppress(DecodeError):
        for message in map(Message.FromString, messages):
            try:
                message.data = decrypt(message.data)
            except DecryptionError:
                if looks_encrypted(message.data, message.sequence):
                    break
            plain.append(message.SerializeToString())
    return plain


def _is_intact(data: Buffer, offset: int, checksum: Checksum) -> bool:
    size, expected = HEAD.unpack_from(data, offset)
    start = offset + HEAD.size
    return bool(0 < size <= len(data) - start and checksum(data[start : start + size]) == expected)


def _check_plain(message: bytes, name: str) -> None:
    """Raise EncryptedSourceError if the message's payload looks encrypted."""
    content = Message.FromString(message)
    if looks_encrypted(content.data, content.sequence):
        raise EncryptedSourceError(name, content.sequence)
