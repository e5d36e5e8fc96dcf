"""Reads a backup from a file or from standard input, for `restore` and `verify`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from server.storage.backup.file import BackupReader
from server.storage.backup.output import create_file
from server.storage.backup.records import decode_records
from server.storage.phases import Advance, BeginPhase
from stan_common.file_checks import is_file
from store.encryption.keyring import Keyring
from store.errors import CorruptionError
from store.files.room import is_served, require_room
from store.files.temporary import TemporaryDirectory
from store.lmdb.layout import Record
from store.lmdb.reading.check import CheckedFile, check_file, check_stream
from store.lmdb.snapshots.building import build_store

TEMPORARY_PREFIX: Final = "stan-backup-"
READING: Final = "Reading the backup"
VERIFYING: Final = "Verifying the messages"

Source = Path | BinaryIO

KeyringOf = Callable[[bytes | None], Keyring | None]

Require = Callable[[int], None]
"""A function that raises an error unless that many more bytes fit on the disk."""


@contextmanager
def open_backup(source: Source) -> Iterator[BackupReader]:
    if isinstance(source, Path):
        with source.open("rb") as file:
            yield BackupReader(file, str(source))
    else:
        yield BackupReader(source, "standard input")


def check_backup(
    source: Source, reader: BackupReader, keyring_of: KeyringOf, begin: BeginPhase, *, is_strict: bool
) -> CheckedFile:
    """Verify the whole backup. See `check_file` for `keyring_of` and `is_strict`."""
    if reader.has_records:
        checked, _ = _read_records(reader, keyring_of, begin(VERIFYING, reader.size), lambda _: None)
        return checked
    with _data_file(source, reader, begin) as file:
        return check_file(file, keyring_of, is_strict=is_strict, advance=begin(VERIFYING, reader.manifest.data_bytes))


def extract_records(
    reader: BackupReader, directory: Path, keyring_of: KeyringOf, require: Require, begin: BeginPhase
) -> set[bytes]:
    """Build a verified store in `directory` from a backup of format 2. Return the IDs of its blocks' data keys."""
    require(reader.store_bytes)
    with build_store(directory, require) as write:
        _, key_ids = _read_records(reader, keyring_of, begin(READING, reader.size), write)
    return key_ids


def _read_records(
    reader: BackupReader, keyring_of: KeyringOf, advance: Advance, write: Callable[[Record], None]
) -> tuple[CheckedFile, set[bytes]]:
    """Run `check_stream` on the records of a backup, and pass each of them to `write`."""
    chunks = _with_progress(reader.chunks(), advance)

    def records() -> Iterator[Record]:
        for record in decode_records(chunks, reader.name):
            yield record
            write(record)

    try:
        return check_stream(records(), reader.name, keyring_of)
    except CorruptionError:
        # If the backup was damaged after it had been written, its end raises a BackupError, which names the real cause.
        for _ in chunks:
            pass
        raise


def _with_progress(chunks: Iterator[bytes], advance: Advance) -> Iterator[bytes]:
    for chunk in chunks:
        yield chunk
        advance(len(chunk))


# ---- format 1


def extract_data_file(reader: BackupReader, file: Path, require: Require, begin: BeginPhase) -> None:
    """Write the backup's LMDB data to the new `file`. Only the checksum of the whole backup is verified."""
    require(reader.store_bytes)
    with create_file(file) as write:
        for chunk in _with_progress(reader.chunks(), begin(READING, reader.size)):
            require(len(chunk))
            write(chunk)


@contextmanager
def _data_file(source: Source, reader: BackupReader, begin: BeginPhase) -> Iterator[Path]:
    """Verify the backup's checksum, and yield a file that LMDB can open. For a stream, that is a temporary copy."""
    if isinstance(source, Path) and is_file(source):
        for _ in _with_progress(reader.chunks(), begin(READING, reader.size)):
            pass
        yield source
        return
    with TemporaryDirectory(TEMPORARY_PREFIX) as temporary:
        advice = "pass the name of a file, or set TMPDIR to a larger volume"
        require = partial(
            require_room,
            temporary,
            task="a temporary copy of the backup",
            advice=advice,
            is_serving=is_served(temporary),
        )
        extract_data_file(reader, temporary / "backup", require, begin)
        yield temporary / "backup"
