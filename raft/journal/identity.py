"""Records which cluster and node own a journal directory, and locks the directory against other processes.

The identity file holds one line of JSON followed by its checksum. It is written atomically (temporary file, fsync,
rename, fsync of the directory) after the first segment has been created. An interrupted creation therefore leaves at
most an empty first segment.

The file also holds the journal's extent (see `overlay`). The previous release rejects unknown keys, but uses only the
last value of a repeated key. The extent is therefore stored as a first value of the version's key.
"""

import json
import os
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

import google_crc32c

from raft.constants import JOURNAL_FORMAT_VERSION, NODE_ID_MAX_BYTES
from raft.errors import CorruptionError, IdentityError, JournalInUseError, VersionError
from stan_common.file_checks import exists, glob
from store.files.fence import NO_FENCE, Fence
from store.files.system import open_file, sync_file, try_lock

from .extent import EXTENT_SUFFIX, Extent

IDENTITY_FILE: Final = "identity.json"
SEGMENT_SUFFIX: Final = ".segment"
SPARE_SUFFIX: Final = ".spare"
LOCK_FILE: Final = "lock"
INCARNATION_DIGITS: Final = 32
"""The length of an incarnation, which has 128 bits, in lower-case hexadecimal digits."""

_VERSION_KEY: Final = "format_version"


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalIdentity:
    """The cluster and node that own a journal, and its incarnation.

    The *incarnation* is a random ID that distinguishes this journal from any other, also of the same node.
    """

    cluster_id: str
    node_id: str
    incarnation: str

    def __post_init__(self) -> None:
        for name, value in (("cluster_id", self.cluster_id), ("node_id", self.node_id)):
            if not 0 < len(value.encode()) <= NODE_ID_MAX_BYTES:
                raise ValueError(f"{name} {value!r}: allowed: 1 to {NODE_ID_MAX_BYTES} bytes")
        digits = self.incarnation
        if not is_incarnation(digits):
            raise ValueError(
                f"invalid journal ID (incarnation) {digits!r}: "
                f"allowed: {INCARNATION_DIGITS} hexadecimal digits, lower case"
            )


def is_incarnation(text: str) -> bool:
    return len(text) == INCARNATION_DIGITS and set(text) <= set("0123456789abcdef")


def encode_identity(identity: JournalIdentity, extent: Extent | None) -> bytes:
    line = json.dumps({_VERSION_KEY: JOURNAL_FORMAT_VERSION, **asdict(identity)}).encode()
    if extent is not None:
        # The version's key is repeated on purpose: the previous release would reject a new key.
        line = f'{{"{_VERSION_KEY}": {json.dumps(extent)}, '.encode() + line.removeprefix(b"{")
    return line + b"\n" + _checksum_line(line)


def decode_identity(content: bytes, file: Path) -> tuple[JournalIdentity, Extent | None]:
    """Parse the content of an identity file. Raises a CorruptionError or VersionError that names `file`."""
    line, _, rest = content.partition(b"\n")
    if rest != _checksum_line(line):
        raise CorruptionError(file, len(line) + 1, expected=_checksum_line(line).decode().strip(), found=repr(rest))

    pairs = json.loads(line, object_pairs_hook=list)
    fields = dict(pairs)
    version = fields.pop(_VERSION_KEY)
    if version != JOURNAL_FORMAT_VERSION:
        raise VersionError(file, found=version, supported=JOURNAL_FORMAT_VERSION)

    _, first_value = pairs[0]
    identity = JournalIdentity(**fields)
    extent = Extent(*first_value) if isinstance(first_value, list) else None
    return identity, extent


def lock_directory(directory: Path) -> int:
    """Lock `directory` and return the descriptor that holds the lock until it is closed. Raises JournalInUseError."""
    descriptor = open_file(directory / LOCK_FILE, os.O_RDWR | os.O_CREAT)
    if not try_lock(descriptor):
        os.close(descriptor)
        raise JournalInUseError(directory)
    return descriptor


def read_identity(directory: Path) -> JournalIdentity | None:
    """Return the identity in `directory`, or None if it has no journal. Raises CorruptionError or VersionError."""
    file = directory / IDENTITY_FILE
    try:
        return decode_identity(file.read_bytes(), file)[0]
    except FileNotFoundError:
        if _has_been_written(directory) and not exists(file):  # another process may have just created the journal
            raise CorruptionError(
                file, 0, expected="an identity file for the existing segments", found="no file"
            ) from None
        return None


def read_paired_extent(directory: Path) -> Extent:
    """Return the extent in the identity file, or an empty one. Raises CorruptionError, VersionError or OSError."""
    file = directory / IDENTITY_FILE
    _, extent = decode_identity(file.read_bytes(), file)
    return extent or Extent()


def remove_remnants(directory: Path, fence: Fence) -> None:
    """If `directory` has no segment, remove the files that would make it look like a damaged journal.

    A wipe misses the files that a running node creates or renames meanwhile. Call this only if the store is gone too.
    """
    files = list(glob(directory, "*"))
    if any(file.suffix == SEGMENT_SUFFIX for file in files):
        return
    for file in files:
        if file.name == IDENTITY_FILE or file.suffix in (SPARE_SUFFIX, EXTENT_SUFFIX):
            fence.remove(file, missing_ok=True)


def _has_been_written(directory: Path) -> bool:
    """Return whether `directory` has more than the empty first segment that an interrupted creation leaves."""
    files = (file for file in glob(directory, "*") if file.suffix in (SEGMENT_SUFFIX, SPARE_SUFFIX, EXTENT_SUFFIX))
    return any(file != segment_file(directory, 1) or file.stat().st_size for file in files)


def segment_file(directory: Path, number: int) -> Path:
    return directory / f"{number:016d}{SEGMENT_SUFFIX}"


def write_identity(
    directory: Path, identity: JournalIdentity, fence: Fence = NO_FENCE, extent: Extent | None = None
) -> None:
    """Write the identity file to `directory` atomically. It is durable once the caller has fsynced the directory."""
    file = directory / IDENTITY_FILE
    temporary = file.with_suffix(".tmp")
    with fence.creating(temporary) as place, place.open("wb") as output:
        output.write(encode_identity(identity, extent))
        output.flush()
        sync_file(output.fileno())
    fence.rename(temporary, file)


def check_identity(directory: Path, identity: JournalIdentity, *, cluster_id: str, node_id: str) -> None:
    """Raise IdentityError unless `identity`, read from `directory`, has the given cluster ID and node ID."""
    for field, expected, actual in (
        ("cluster ID", cluster_id, identity.cluster_id),
        ("node ID", node_id, identity.node_id),
    ):
        if expected != actual:
            raise IdentityError(directory, field=field, expected=expected, found=actual)


def _checksum_line(line: bytes) -> bytes:
    return f"{google_crc32c.value(line):08x}\n".encode()
