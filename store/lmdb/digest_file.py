"""Keeps the digests of imported ranges in a file beside the store (O810).

The file must never describe a stored message wrongly. Missing digests only cause messages to be fetched again.

The name depends on the cluster's ack inbox token, which is empty until the import is finished. Digests of a node's own
replica, or of an earlier cluster, are therefore never taken for those of the cluster's data.

The file is a series of frames, `u32 length | CRC | content`. The content is encrypted if the store is. It has the u64
index of a transaction, and then the changes in it: `u64 channel ID | u64 offset | u64 length | ranges`.
"""

import io
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import google_crc32c

from stan_common.file_checks import glob
from store.encryption.keyring import Keyring
from store.errors import StoreError
from store.files.system import sync_directory, sync_file
from store.lmdb import records
from store.machine.range_digests import RANGE, Digests, extend

PREFIX: Final = "digests."

_LABEL: Final = b"digests"
_LENGTH: Final = struct.Struct("<I")
_INDEX: Final = struct.Struct("<Q")
_CHANGE: Final = struct.Struct("<QQQ")


def digest_files(directory: Path) -> list[Path]:
    return list(glob(directory, f"{PREFIX}*"))


class DigestFile:
    """The digests of the store in `directory`, whose keys are `keyring`. The methods block."""

    def __init__(self, directory: Path, keyring: Keyring | None, token: str = "") -> None:
        self.path = directory / f"{PREFIX}{google_crc32c.value(token.encode()):08x}"
        self._keyring = None if keyring is None else keyring.reduced()  # the store's writer seals on another thread

    def read(self, index: int = 0) -> Digests:
        """Return the digests as of the transaction `index`, which is 0 after the import. They are empty if unknown."""
        digests: Digests = {}
        with suppress(OSError, StoreError, struct.error):
            for frame in self._frames():
                (frame_index,) = _INDEX.unpack(frame.read(_INDEX.size))
                while head := frame.read(_CHANGE.size):
                    channel_id, offset, length = _CHANGE.unpack(head)
                    digests.setdefault(channel_id, bytearray())[offset:] = frame.read(length)
                if frame_index == index:
                    return digests
        return {}

    def write(self, digests: Digests, index: int = 0) -> None:
        """Replace the file atomically. Raises OSError."""
        draft = self.path.with_suffix(".tmp")
        draft.unlink(missing_ok=True)
        self._append(draft, digests, dict.fromkeys(digests, 0), index)
        draft.replace(self.path)
        sync_directory(self.path.parent)

    def append(self, digests: Digests, offsets: Mapping[int, int], index: int) -> None:
        """Add the ranges from each channel's offset on. Raises OSError."""
        self._append(self.path, digests, offsets, index)

    def _append(self, path: Path, digests: Digests, offsets: Mapping[int, int], index: int) -> None:
        changes = ((number, offset, digests[number][offset:]) for number, offset in offsets.items())
        content = _INDEX.pack(index) + b"".join(_CHANGE.pack(*at, len(ranges)) + ranges for *at, ranges in changes)
        if self._keyring is not None:
            content = b"".join(self._keyring.seal(content, _LABEL))
        frame = records.seal(self._label, content)
        path.touch(0o600)
        with path.open("ab") as file:
            file.writelines((_LENGTH.pack(len(frame)), frame))
            file.flush()
            sync_file(file.fileno())

    def _frames(self) -> Iterator[io.BytesIO]:
        file = io.BytesIO(self.path.read_bytes())
        while head := file.read(_LENGTH.size):
            content = records.unseal(self._label, file.read(*_LENGTH.unpack(head)), str(self.path))
            yield io.BytesIO(content if self._keyring is None else self._keyring.open(content, _LABEL))

    @property
    def _label(self) -> bytes:
        """The checksum covers this, so that encrypted content is never parsed as plain."""
        return _LABEL if self._keyring is None else b"encrypted " + _LABEL


class DigestRecorder:
    """Keeps `file` in step with an import whose store has committed transaction `index`. Raises OSError."""

    def __init__(self, file: DigestFile, index: int) -> None:
        self.file = file
        self.digests = file.read(index)
        self._offsets: dict[int, int] = {}
        file.write(self.digests, index)  # drops the frame of a transaction that a crash has prevented

    def add(self, channel_id: int, first_seq: int, messages: Sequence[bytes]) -> None:
        ranges = self.digests.setdefault(channel_id, bytearray())
        self._offsets.setdefault(channel_id, max(len(ranges) - RANGE.size, 0))
        extend(ranges, first_seq, messages)

    def remove(self, channel_id: int) -> None:
        self.digests[channel_id], self._offsets[channel_id] = bytearray(), 0

    def record(self, index: int) -> None:
        """Write the changes. Call this before transaction `index` is committed.

        After a crash in between, `DigestFile.read` ignores the extra frame. A missing frame would lose all digests.
        """
        self.file.append(self.digests, self._offsets, index)
        self._offsets = {}
