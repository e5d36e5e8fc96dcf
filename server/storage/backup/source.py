"""Reads a backup from a file or from standard input, for `restore` and `verify`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from server.storage.backup.file import BackupReader, Manifest
from server.storage.backup.output import create_file
from server.storage.phases import BeginPhase
from store.files.room import is_served, require_room
from store.files.temporary import TemporaryDirectory

TEMPORARY_PREFIX: Final = "stan-backup-"
READING: Final = "Reading the backup"
VERIFYING: Final = "Verifying the messages"

Source = Path | BinaryIO


@contextmanager
def open_backup(source: Source) -> Iterator[BackupReader]:
    if isinstance(source, Path):
        with source.open("rb") as file:
            yield BackupReader(file, str(source))
    else:
        yield BackupReader(source, "standard input")


def extract(reader: BackupReader, file: Path, require: Callable[[int], None], begin: BeginPhase) -> Manifest:
    """Write the backup's LMDB data to the new `file`. `require` raises an error unless that many more bytes fit."""
    require(reader.size or 0)
    advance = begin(READING, reader.size)
    with create_file(file) as write:

        def add(chunk: bytes) -> None:
            require(len(chunk))
            write(chunk)
            advance(len(chunk))

        return reader.read(add)


@contextmanager
def data_file(source: Source, reader: BackupReader, begin: BeginPhase) -> Iterator[tuple[Path, Manifest]]:
    """Verify the backup's checksum, and yield a file that LMDB can open. For a stream, that is a temporary copy."""
    if isinstance(source, Path) and source.is_file():
        advance = begin(READING, reader.size)
        yield source, reader.read(lambda chunk: advance(len(chunk)))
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
        yield temporary / "backup", extract(reader, temporary / "backup", require, begin)
