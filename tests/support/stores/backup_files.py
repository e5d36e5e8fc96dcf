"""Writes and reads the envelope of a backup, whatever its data is."""

from pathlib import Path
from typing import BinaryIO

import google_crc32c

from server.storage.backup.file import LMDB_FORMAT_VERSION, Manifest, encode_end
from server.storage.backup.source import open_backup


def seal(path: Path, manifest: Manifest, version: int = LMDB_FORMAT_VERSION) -> None:
    data = path.read_bytes()
    path.write_bytes(data + encode_end(manifest, google_crc32c.value(data), version))


def read_backup(path: Path, copy: BinaryIO | None = None) -> Manifest:
    with open_backup(path) as reader:
        for chunk in reader.chunks():
            if copy is not None:
                copy.write(chunk)
        return reader.manifest
