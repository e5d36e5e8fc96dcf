"""Writes a backup to a file or a stream, and ends it before it costs the server a publish (O665, O666).

While a backup reads the store, the server cannot reuse the pages that it frees, so its file grows. A slow reader of the
backup prolongs that without limit. Each write therefore runs on a thread, while the caller watches the store's volume.
"""

import os
import select
from collections.abc import Callable, Iterator
from concurrent.futures import wait
from contextlib import contextmanager, suppress
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final

import google_crc32c

from server.errors import DataError
from server.runtime.background import start_in_thread
from server.storage.backup.file import CHUNK_BYTES, Manifest, encode_end
from server.storage.backup.records import encode_record, encode_start
from server.storage.directory.location import DataPaths
from server.storage.phases import Advance
from store.files.directory import is_in_use
from store.files.room import SERVICE_SHARE, require_room, room_in
from store.files.system import open_file, sync_data, sync_directory, sync_file
from store.files.temporary import TemporaryDirectory
from store.files.volume import Volume, read_volume
from store.lmdb.layout import Record
from store.lmdb.snapshots.building import UNSYNCED_MAX_BYTES

DIRECTORY_PREFIX: Final = ".stan-backup-"

WATCH_INTERVAL_S: Final = 0.05

Target = Path | BinaryIO
"""A file's name, or a stream. A stream must be unbuffered, or else a stalled write would block the process's exit."""

Write = Callable[[bytes], None]


def free_bytes_floor(volume: Volume, own_bytes: int) -> int:
    """Return the free space below which a backup ends. `own_bytes` is what it will itself write to `volume`. Pure.

    This is normally twice the reserve. So that a fuller volume can be backed up too, it is at most halfway between the
    free space at the start and half of the reserve, where the pages that a backup holds begin to cost publishes.
    """
    free, refusing = volume.free_bytes - own_bytes, volume.reserve_bytes // 2
    return min(2 * volume.reserve_bytes, (free + (refusing if free > refusing else 0)) // 2)


def require_backup_room(target: Target, source: DataPaths, size: int) -> None:
    """Raise NoRoomError unless `size` more bytes fit where `target` is stored, as far as that is known."""
    shared = next((path for path in (source.store, source.journal) if _is_on_volume_of(target, path)), None)
    directory = target.parent if isinstance(target, Path) else shared
    if directory is not None:
        advice = "write it to another volume, or to a pipe with `-`"
        uses_reserve = shared is not None and room_in(directory, SERVICE_SHARE) < size
        require_room(directory, size, "the backup", advice, is_serving=uses_reserve and is_in_use(source.path))


def _is_on_volume_of(target: Target, path: Path) -> bool:
    with suppress(OSError):
        stat = target.parent.stat() if isinstance(target, Path) else os.fstat(target.fileno())
        return stat.st_dev == path.stat().st_dev
    return False


@contextmanager
def open_target(target: Target) -> Iterator[Write]:
    """Yield a function that appends to `target`. A file is replaced only if the `with` block succeeds."""
    if not isinstance(target, Path):
        try:
            yield partial(_write_all, target)
        except BrokenPipeError as error:
            raise DataError("the backup is incomplete: its reader has closed the pipe") from error
        return
    with TemporaryDirectory(DIRECTORY_PREFIX, target.parent) as temporary:  # on the same file system, for the rename
        with create_file(temporary / "backup") as write:
            yield write
        (temporary / "backup").rename(target)
        sync_directory(target.parent)


@contextmanager
def create_file(path: Path) -> Iterator[Write]:
    """Yield a function that appends to a new private file, which is durable after the `with` block."""
    with os.fdopen(open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL), "wb") as file:

        def write(data: bytes) -> None:
            file.write(data)
            if file.tell() % UNSYNCED_MAX_BYTES < len(data):
                sync_data(file.fileno())

        yield write
        file.flush()
        sync_file(file.fileno())


def _write_all(stream: BinaryIO, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        if count := stream.write(rest):
            rest = rest[count:]
        else:  # another process has made the pipe non-blocking
            select.select([], [stream], [])


class BackupWriter:
    """Encodes records and passes them to `write`, which appends to `target`. Raises DataError or OSError.

    `size` is the space that the records take in the store. It also serves as the estimate of the backup's size.
    """

    def __init__(self, write: Write, target: Target, source: DataPaths, size: int, advance: Advance) -> None:
        require_backup_room(target, source, size)
        self._write = write
        self._target = target
        self._source = source
        self._advance = advance
        self._floor = free_bytes_floor(read_volume(source.store), size if _is_on_volume_of(target, source.store) else 0)
        self._remaining_bytes = size
        self._buffer = BytesIO()
        """The next chunk, up to the buffer's position. It is reused, because growing a new one costs page faults."""
        self._checksum = 0
        self.data_bytes = self._buffer.write(encode_start(size))

    def add(self, record: Record) -> None:
        self.data_bytes += self._buffer.write(encode_record(record))
        if self._buffer.tell() < CHUNK_BYTES:
            return
        self._check_growth()
        written = start_in_thread(partial(self._write, self._take()))
        while not wait([written], WATCH_INTERVAL_S).done:
            self._check_growth()
        written.result()

    def finish(self, manifest: Manifest) -> None:
        """Write the trailer, which makes the output a backup. This can block, so the store must have been closed."""
        rest = self._take()
        self._write(rest + encode_end(manifest, self._checksum))
        self._advance(self._remaining_bytes)

    def _take(self) -> bytes:
        chunk = bytes(self._buffer.getbuffer()[: self._buffer.tell()])
        self._buffer.seek(0)
        require_backup_room(self._target, self._source, self._remaining_bytes)
        self._remaining_bytes = max(self._remaining_bytes - len(chunk), 0)
        self._checksum = google_crc32c.extend(self._checksum, chunk)
        self._advance(len(chunk))
        return chunk

    def _check_growth(self) -> None:
        free = read_volume(self._source.store).free_bytes
        if free < self._floor and is_in_use(self._source.path):
            raise DataError(
                f'stopped the backup, because the free disk space of "{self._source.path}" has fallen to {free >> 20:,}'
                " MiB, and the server cannot reuse space during a backup: use a faster destination, back up under less"
                " traffic, or enlarge the volume"
            )
