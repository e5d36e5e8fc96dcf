"""Encodes the end of a backup, and reads backups from files and streams. A backup is fully verified before use.

The layout of the file is:

    data | manifest: JSON | u32 length of the manifest | u32 format version
    | u32 CRC-32C of all preceding bytes | 8 bytes of magic

In format 2, the data consists of the store's records (`server.storage.backup.records`). In format 1, which is only
read, it is an LMDB data file.

Integers are little-endian. The trailer comes last, and is written only when the data has been verified. The output of a
backup that has failed or was interrupted is therefore not a backup.
"""

import json
import os
import struct
from collections.abc import Iterator, Mapping
from dataclasses import MISSING, asdict, dataclass, fields
from typing import BinaryIO, Final

import google_crc32c

from server.errors import BackupError
from server.storage.backup.records import START_MAGIC, decode_start
from server.storage.directory.release import is_newer, newer_release_text
from store.lmdb.pages import declared_bytes

CHUNK_BYTES: Final = 1024 * 1024


MAGIC: Final = b"STANBKUP"
FORMAT_VERSION: Final = 2
LMDB_FORMAT_VERSION: Final = 1

SIZES: Final = struct.Struct("<II")
"""The trailer fields that are needed before the rest of the file is read: manifest length and format version."""

CHECKSUM: Final = struct.Struct("<I")
TRAILER_BYTES: Final = SIZES.size + CHECKSUM.size + len(MAGIC)
MANIFEST_MAX_BYTES: Final = 64 * 1024
"""The maximum length of a manifest, in bytes. It keeps a damaged length field from causing a huge read."""

_COMPRESSORS: Final = {"gzip": b"\x1f\x8b", "zstd": b"\x28\xb5\x2f\xfd", "xz": b"\xfd7zXZ\0", "bzip2": b"BZh"}
"""The first bytes of the output of common compression programs."""

_OPTIONAL: Final = ("doubts", "owner_id")
"""The fields of a manifest that are written only if they have a value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """The description of a backup, which holds the cluster's state after entry `index` of `term`."""

    cluster_id: str
    node_id: str
    index: int
    term: int
    created: str
    """The time at which the backup started, in RFC 3339 format and UTC."""
    data_bytes: int
    omitted_streams: int | None = None
    """The number of streams in the node's embedded JetStream, which a backup omits. None if there were none."""
    omitted_consumers: int | None = None
    release: str = ""
    """The newest release that has written the data or the backup. Empty if that was 0.7.0 or older."""
    doubts: Mapping[str, str] | None = None
    """The text of each reason why the backup may be incomplete, by its kind. None if there was none (O1220)."""
    owner_id: int | None = None
    """The ID of the user who owned the store."""

    def warnings(self) -> list[str]:
        texts = [f"the backup may be incomplete. Its command reported: {text}" for text in (self.doubts or {}).values()]
        if is_newer(self.release):
            texts.append(newer_release_text("the backup", self.release))
        return texts


def encode_end(manifest: Manifest, checksum: int, version: int = FORMAT_VERSION) -> bytes:
    """Return the manifest and trailer that follow data whose CRC-32C is `checksum`."""
    document = {key: value for key, value in asdict(manifest).items() if value is not None or key not in _OPTIONAL}
    text = json.dumps(document).encode()
    end = text + SIZES.pack(len(text), version)
    return end + CHECKSUM.pack(google_crc32c.extend(checksum, end)) + MAGIC


def read_trailer(trailer: bytes, *, path: str, file_bytes: int) -> tuple[int, int]:
    """Return the manifest length and the checksum from the last bytes of the file `path`. Raises BackupError."""
    if len(trailer) < TRAILER_BYTES or trailer[-len(MAGIC) :] != MAGIC:
        actual = "other data" if trailer else "an empty file"
        raise BackupError(
            path,
            "the end of a backup",
            f"{actual}: the file is not a backup, or was truncated or compressed",
        )
    length, version = SIZES.unpack_from(trailer, len(trailer) - TRAILER_BYTES)
    if version not in (LMDB_FORMAT_VERSION, FORMAT_VERSION):
        raise BackupError(
            path,
            f"format version {LMDB_FORMAT_VERSION} or {FORMAT_VERSION}",
            f"version {version}: it was created by another release",
        )
    if length > min(MANIFEST_MAX_BYTES, file_bytes - TRAILER_BYTES):
        raise BackupError(path, "a manifest within the file", f"one of {length} bytes")
    (checksum,) = CHECKSUM.unpack_from(trailer, len(trailer) - len(MAGIC) - CHECKSUM.size)
    return length, checksum


def ends_like_backup(file: BinaryIO) -> bool:
    """Return whether a seekable file ends with the magic that backups of every format have."""
    file.seek(max(file.seek(0, os.SEEK_END) - len(MAGIC), 0))
    return file.read() == MAGIC


def peek_manifest(file: BinaryIO, path: str) -> Manifest:
    """Return the manifest of a seekable file without verifying its checksum. Raises BackupError."""
    size = file.seek(0, os.SEEK_END)
    file.seek(max(size - TRAILER_BYTES, 0))
    length, _ = read_trailer(file.read(), path=path, file_bytes=size)
    file.seek(size - TRAILER_BYTES - length)
    return decode(file.read(length), path=path)


def decode(text: bytes, *, path: str) -> Manifest:
    """Parse the manifest of the file `path`. Raises BackupError."""
    names = [field.name for field in fields(Manifest) if field.default is MISSING]
    try:
        document = json.loads(text)
        return Manifest(**{field.name: document[field.name] for field in fields(Manifest) if field.name in document})
    except (ValueError, TypeError, KeyError) as error:
        raise BackupError(path, f"a manifest with {', '.join(names)}", repr(text[:200])) from error


def _refuse_compressed(start: bytes, path: str) -> None:
    for program, magic in _COMPRESSORS.items():
        if start.startswith(magic):
            raise BackupError(path, "a backup", f"{program} data: decompress it first, for example with {program} -dc")


class BackupReader:
    """Reads the backup in the buffered stream `source` once. Raises BackupError, which has `name`, or OSError."""

    def __init__(self, source: BinaryIO, name: str) -> None:
        self.name = name
        self._source = source
        self._start = source.read(CHUNK_BYTES)
        _refuse_compressed(self._start, name)
        self._manifest: Manifest | None = None
        self.has_records = self._start.startswith(START_MAGIC)
        """Whether the backup has format 2. A stream's version number arrives only at its end."""

        declared = decode_start(self._start) if self.has_records else declared_bytes(self._start)
        self.size = declared
        """The approximate size of the data, if it is known. It is not verified."""
        if source.seekable():  # a truncated file is refused at once
            position = source.tell()
            self.size = source.seek(0, os.SEEK_END) - position + len(self._start)
            source.seek(-min(self.size, TRAILER_BYTES), os.SEEK_END)
            read_trailer(source.read(TRAILER_BYTES), path=name, file_bytes=self.size)
            source.seek(position)
        self.store_bytes = (declared if self.has_records else self.size) or 0
        """The approximate size of the restored store, or 0 if it is unknown."""

    @property
    def manifest(self) -> Manifest:
        """The manifest, which is available after all chunks have been read."""
        assert self._manifest is not None
        return self._manifest

    def chunks(self) -> Iterator[bytes]:
        """Yield the data. The checksum is verified at its end, so after an error the caller must discard all of it."""
        held = self._start
        actual = data_bytes = 0
        while chunk := self._source.read(CHUNK_BYTES):
            if len(chunk) < MANIFEST_MAX_BYTES + TRAILER_BYTES:  # the manifest may have begun before this chunk
                held += chunk
                continue
            yield held
            actual = google_crc32c.extend(actual, held)
            data_bytes += len(held)
            held = chunk

        length, expected = read_trailer(held[-TRAILER_BYTES:], path=self.name, file_bytes=len(held))
        actual = google_crc32c.extend(actual, held[: -CHECKSUM.size - len(MAGIC)])
        if actual != expected:
            raise BackupError(self.name, f"checksum {expected:08x}", f"{actual:08x}")
        end = len(held) - TRAILER_BYTES - length
        manifest = decode(held[end:-TRAILER_BYTES], path=self.name)
        if manifest.data_bytes != data_bytes + end:
            raise BackupError(self.name, f"{manifest.data_bytes} bytes of data", str(data_bytes + end))
        self._manifest = manifest
        yield held[:end]
