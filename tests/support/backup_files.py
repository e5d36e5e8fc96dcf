"""Writes and reads the envelope of a backup, whatever its data is."""

from pathlib import Path
from typing import BinaryIO

import google_crc32c

from server.storage.backup.file import Manifest, encode_end
from server.storage.backup.source import open_backup


def seal(path: Path, manifest: Manifest) -> None:
    data = path.read_bytes()
    path.write_bytes(data + encode_end(manifest, google_crc32c.value(data)))


def read_backup(path: Path, copy: BinaryIO | None = None) -> Manifest:
    with open_backup(path) as reader:
        return reader.read(len if copy is None else copy.write)
