"""Notes what an import ahead has seen, so that the takeover's checks cost only what has changed since (O810, O811)."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from pydantic import BaseModel, ValidationError

from server.storage.migrate.shared_directory import FileStamp, file_key
from server.storage.original_lock import MESSAGE_FILES
from stan_common.file_checks import glob
from store.files.directory import OWN_DIRECTORY
from store.files.room import require_room
from store.lmdb.environment import DATA_FILE
from store.original.sampling import compressed_share
from store.original.target import SPACE_FACTOR

STAGING_DIRECTORY: Final = "importing"
NOTE_FILE: Final = "ahead.json"


class AheadNote(BaseModel):
    """The original's files when the last complete import ahead began, and the size of the store when it ended."""

    files: dict[str, FileStamp] = {}
    store_bytes: int = 0


def read_note(staging: Path) -> AheadNote:
    """Return the note, or an empty one if it is unreadable. That only makes the checks slower and stricter."""
    with suppress(OSError, ValidationError):
        return AheadNote.model_validate_json((staging / NOTE_FILE).read_bytes())
    return AheadNote()


def write_note(staging: Path, files: dict[str, FileStamp]) -> None:
    note = AheadNote(files=files, store_bytes=_size(staging / DATA_FILE))
    (staging / NOTE_FILE).write_text(note.model_dump_json(), encoding="utf-8")


def check_room(directory: Path, *, is_compressing: bool = False) -> None:
    """Raise NoRoomError unless the rest of the original's messages fits. Either server may be running."""
    staging = directory / OWN_DIRECTORY / STAGING_DIRECTORY
    note = read_note(staging)
    sizes = {file_key(directory, path): _size(path) for path in glob(directory, MESSAGE_FILES)}
    new_bytes = _growth(sizes, {key: file.size for key, file in note.files.items() if "/msgs." in key})
    if is_compressing:
        new_bytes = int(new_bytes * compressed_share(glob(directory, MESSAGE_FILES)))

    needed = max(int(new_bytes * SPACE_FACTOR) - (_size(staging / DATA_FILE) - note.store_bytes), 0)
    advice = "enlarge the volume, or import into another with nats-streaming-server import stan-file"
    if not is_compressing:
        advice += "; JSON and text need less space with the server's --file_compress or the import's --file-compress"
    require_room(directory, needed, "taking over the original's data", advice)


def _growth(sizes: dict[str, int], copied: dict[str, int]) -> int:
    """Return the bytes that the import adds, given the sizes of the message files now and when they were copied.

    If none of a channel's copied files remains, the import deletes its messages, and reuses their space.
    """
    continued = {key.rpartition("/")[0] for key in sizes.keys() & copied.keys()}
    credited = (size for key, size in copied.items() if key in sizes or key.rpartition("/")[0] not in continued)
    return sum(sizes.values()) - sum(credited)


def _size(path: Path) -> int:
    with suppress(FileNotFoundError):
        return path.stat().st_size
    return 0
