"""Turns a copy of a store into a backup file, and reads backup files. A backup is fully verified before use."""

import os
from pathlib import Path
from typing import BinaryIO, Final

import google_crc32c

from server.errors import BackupError
from server.storage.backup.format import CHECKSUM, MAGIC, TRAILER_BYTES, Manifest, decode, encode, read_trailer

CHUNK_BYTES: Final = 1024 * 1024


def seal(path: Path, manifest: Manifest) -> None:
    """Turn the LMDB data file `path` into a backup by appending the manifest and trailer, and fsync it.

    Raises OSError.
    """
    with path.open("r+b") as file:
        checksum = 0
        while chunk := file.read(CHUNK_BYTES):
            checksum = google_crc32c.extend(checksum, chunk)
        assert file.tell() == manifest.data_bytes
        end = encode(manifest)
        file.write(end + CHECKSUM.pack(google_crc32c.extend(checksum, end)) + MAGIC)
        file.flush()
        os.fsync(file.fileno())


def read_backup(path: Path, copy: BinaryIO | None = None) -> Manifest:
    """Verify the checksum of the backup `path`, write its LMDB data to `copy` if given, and return its manifest.

    Raises BackupError, OSError. The caller must then discard `copy`.
    """
    name = str(path)
    with path.open("rb") as file:
        size = file.seek(0, os.SEEK_END)
        file.seek(max(0, size - TRAILER_BYTES))
        length, expected = read_trailer(file.read(TRAILER_BYTES), path=name, file_bytes=size)
        checked_bytes = size - CHECKSUM.size - len(MAGIC)
        data_bytes = size - TRAILER_BYTES - length
        file.seek(0)
        found = 0
        offset = 0
        while offset < checked_bytes:
            chunk = file.read(min(CHUNK_BYTES, checked_bytes - offset))
            if not chunk:
                raise BackupError(name, f"{size} bytes", f"{offset}: the file was truncated while it was being read")
            found = google_crc32c.extend(found, chunk)
            if copy is not None and offset < data_bytes:
                copy.write(chunk[: data_bytes - offset])
            offset += len(chunk)
        if found != expected:
            raise BackupError(name, f"checksum {expected:08x}", f"{found:08x}")
        file.seek(data_bytes)
        manifest = decode(file.read(length), path=name)
        if manifest.data_bytes != data_bytes:
            raise BackupError(name, f"{manifest.data_bytes} bytes of data", str(data_bytes))
        return manifest
