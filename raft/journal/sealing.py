"""Encrypts and decrypts journal entries, using a cipher that the caller provides. Pure.

Only an entry's *command* (its payload) is encrypted. Its index and term stay readable, and are authenticated with it.
Frame checksums cover the encrypted bytes, so the end of a journal can be found without the key.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Protocol

from raft.errors import CorruptionError

from .record import (
    EntryRecord,
    Record,
    encode_index_term,
    encode_sealed_header,
    index_term_from_header,
    is_entry_header,
)


class EntryCipher(Protocol):
    """The interface of the cipher that encrypts commands in the journal."""

    @property
    def is_sealing(self) -> bool:
        """Whether new entries are encrypted. Existing encrypted entries are decrypted regardless."""

    def seal(self, data: bytes, bound_to: bytes) -> tuple[bytes, bytes]:
        """Encrypt `data`, with `bound_to` as associated data. Return the result as two buffers to be concatenated.

        Only one thread may call this method at a time.
        """

    def open(self, sealed: bytes, bound_to: bytes) -> bytes:
        """Decrypt `sealed`, whose associated data must equal `bound_to`. Raises ValueError if that fails."""


def encrypt_parts(parts: Sequence[bytes], cipher: EntryCipher) -> list[bytes]:
    """Return the buffers of a batch of encoded records, with the command of each entry encrypted."""
    return list(_encrypt(iter(parts), cipher))


def _encrypt(parts: Iterator[bytes], cipher: EntryCipher) -> Iterator[bytes]:
    for part in parts:
        if is_entry_header(part):
            head, sealed = cipher.seal(next(parts), index_term_from_header(part))
            yield encode_sealed_header(part, len(head) + len(sealed)) + head
            yield sealed
        else:
            yield part


def decrypt_record(record: Record, cipher: EntryCipher | None, *, file: Path, offset: int) -> Record:
    """Return `record` with its command decrypted, or unchanged if it is not encrypted. Raises CorruptionError."""
    if not isinstance(record, EntryRecord) or not record.is_sealed:
        return record

    actual = f"entry {record.index} of term {record.term}, encrypted"
    if cipher is None:
        raise CorruptionError(file, offset, expected="unencrypted entries, as the key file is missing", found=actual)
    try:
        command = cipher.open(record.command, encode_index_term(record.index, record.term))
    except ValueError as error:
        raise CorruptionError(
            file, offset, expected="an entry that its data key can decrypt", found=str(error)
        ) from error
    return EntryRecord(record.index, record.term, command)
