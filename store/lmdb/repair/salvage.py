"""Copies the readable records of a data file that LMDB cannot use into a new file, for a repair (O556).

LMDB keeps its last two commits. The older one is used if the newer one has lost its list of databases or a record that
describes the whole store. The caller then applies the missing entries from the journal.
"""

import errno
import mmap
import re
import secrets
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import astuple
from io import FileIO
from pathlib import Path
from typing import Final, NamedTuple

import lmdb

from store.constants import STORE_FORMAT_VERSION
from store.entries.operations import FEATURE_LEVEL
from store.errors import CorruptionError
from store.lmdb import layout, records, stored
from store.lmdb.environment import StoreIdentity
from store.lmdb.pages import META_PAGES, Commit, PageFile
from store.lmdb.repair.survey import PAGE_ERRORS, PageSurvey
from store.machine.state import State

OnLoss = Callable[[str], None]

CHUNK_BYTES: Final = 1024 * 1024
TRANSACTION_BYTES: Final = 16 * 1024 * 1024
"""The size at which the copy is committed, because LMDB keeps a transaction's pages in memory."""

BAD_SECTOR_CODES: Final = (errno.EIO, errno.EBADMSG)
PAGE_SIZES: Final = (4096, 8192, 16384, 32768)


class StoreOwner(NamedTuple):
    """What is known about a store's node from elsewhere. It replaces the store's own records if they are lost."""

    identity: StoreIdentity
    configuration: bytes
    """The encoded Raft configuration, or empty if the node may have peers."""


class DamagedFile(PageFile):
    """A data file in which a bad sector counts as a damaged page."""

    def read(self, page: int, size: int) -> bytes:
        try:
            return super().read(page, size)
        except OSError as error:
            if error.errno not in BAD_SECTOR_CODES:
                raise
            raise CorruptionError(f"{self.path}, page {page}", "a readable page", str(error.strerror)) from error


def read_chunks(path: Path, on_bad_sector: OnLoss) -> Iterator[bytes]:
    """Yield the content of a file, with zeros in place of the pages that the disk cannot read."""

    def read(offsets: range) -> Iterator[bytes]:
        for offset in offsets:
            size = min(offsets.step, offsets.stop - offset)
            try:
                yield _read_exactly(file, offset, size)
            except OSError as error:
                if error.errno not in BAD_SECTOR_CODES:
                    raise
                if size > mmap.PAGESIZE:
                    yield from read(range(offset, offset + size, mmap.PAGESIZE))
                else:
                    on_bad_sector(f"{path} cannot be read at byte {offset}: {error.strerror}")
                    yield bytes(size)

    with open_damaged(path) as file:
        yield from read(range(0, path.stat().st_size, CHUNK_BYTES))


def open_damaged(path: Path) -> FileIO:
    return FileIO(path)


def _read_exactly(file: FileIO, offset: int, size: int) -> bytes:
    file.seek(offset)
    data = bytearray(size)
    if file.readinto(data) != size:  # the kernel returns the data before a bad sector without an error
        raise OSError(errno.EIO, "short read")
    return bytes(data)


def survey_file(file: FileIO, path: str, on_loss: OnLoss) -> PageSurvey | None:
    """Survey the commit from which to copy. Return None if neither says which log entries it contains."""
    commits = _commits(file, path)
    usable = []
    for commit in commits:
        with suppress(*PAGE_ERRORS):
            survey = PageSurvey(DamagedFile(file, path, commit.page_bytes), commit)
            singles = _single_records(survey)
            if layout.APPLIED_KEY in singles:
                usable.append((len(singles), commit, survey))
    if not usable:
        return None

    # Prefer the commit with more intact records about the whole store, and then the newer one.
    _, commit, survey = max(usable, key=lambda candidate: candidate[:2])
    if len(commits) < META_PAGES or commit != max(commits):
        index, _ = records.decode_applied(_single_records(survey)[layout.APPLIED_KEY])
        on_loss(f"one of the store's last two commits is unreadable: using the other, which ends with entry {index}")
    return survey


def _commits(file: FileIO, path: str) -> set[Commit]:
    """Return the readable meta pages. The second one's offset is the page size, which the first may no longer give."""
    commits = set()
    for page_bytes in PAGE_SIZES:
        for page in range(META_PAGES):
            with suppress(*PAGE_ERRORS):
                commit = DamagedFile(file, path, page_bytes).commit(page)
                if commit.page_bytes == page_bytes:
                    commits.add(commit)
    return commits


def _single_records(survey: PageSurvey) -> dict[bytes, bytes]:
    """Return the contents of the intact records among `layout.SINGLE_KEYS`."""
    contents = {}
    for key, record in survey.items(layout.META):
        if key in layout.SINGLE_KEYS:
            with suppress(CorruptionError):
                contents[key] = records.unseal(key, record, survey.file.path)
    return contents


def copy_records(survey: PageSurvey, target: lmdb.Environment, owner: StoreOwner | None, on_loss: OnLoss) -> bool:
    """Copy the surveyed records, unverified. Return whether any were lost, apart from blocks of messages."""
    has_lost_records = False
    for name in layout.DATABASES:
        table = survey.tables[name]
        if not table.is_complete and name != layout.MESSAGES:  # lost messages are listed by their sequences later
            has_lost_records = True
            on_loss(f"only {table.found} of {table.expected} records in table {name.decode()} are readable")
        database = target.open_db(name)
        for items in _batches(survey.items(name)):
            with target.begin(write=True) as transaction:
                cursor = transaction.cursor(database)
                for key, value in items:
                    if not cursor.put(key, value, append=True):  # appending fills the pages, but needs ordered keys
                        cursor.put(key, value)
    contents = _single_records(survey)
    if layout.CLUSTER_KEY not in contents:
        has_lost_records = True
        on_loss("rebuilt the cluster record, without the cluster's members and its history of moves and imports")
    _complete(contents, survey, owner)
    with target.begin(write=True, db=target.open_db(layout.META)) as transaction:
        for key, content in contents.items():
            transaction.put(key, records.seal(key, content))
    return has_lost_records


def _complete(contents: dict[bytes, bytes], survey: PageSurvey, owner: StoreOwner | None) -> None:
    """Add the lost records among `layout.SINGLE_KEYS` to `contents`, or raise CorruptionError."""
    if layout.KEYS_KEY not in contents and _has_lost_keys(survey):
        contents[layout.KEYS_KEY] = _search_keys(Path(survey.file.path))
    if layout.IDENTITY_KEY not in contents or layout.CLUSTER_KEY not in contents:
        if owner is None:
            raise CorruptionError(survey.file.path, "an identity in the store or in the journal", "none")
        contents.setdefault(layout.IDENTITY_KEY, records.encode_identity(*astuple(owner.identity)))
        if layout.CLUSTER_KEY not in contents:
            contents[layout.CLUSTER_KEY] = records.encode_cluster(_new_cluster_state(survey, owner, contents))
    level = records.decode_cluster(contents[layout.CLUSTER_KEY]).used_level
    contents.setdefault(layout.FORMAT_KEY, records.encode_version(STORE_FORMAT_VERSION, level))


def _has_lost_keys(survey: PageSurvey) -> bool:
    """Return whether a store without an intact record of data keys must have had one."""
    if survey.tables[layout.META].is_complete:
        return layout.KEYS_KEY in dict(survey.items(layout.META))
    for key, value in survey.items(layout.MESSAGES):
        if value.startswith(stored.SEALED):
            with suppress(CorruptionError):
                stored.verify(key, value, None)
                return True
    return False


def _search_keys(path: Path) -> bytes:
    """Search all pages, including damaged and free ones, for the data keys. Outdated keys cannot yield wrong data."""
    node = re.compile(b"(.{4})" + re.escape(struct.pack("=HH", 0, len(layout.KEYS_KEY)) + layout.KEYS_KEY), re.DOTALL)
    versions = set()
    for chunk in read_chunks(path, lambda _: None):
        for match in node.finditer(chunk):
            (size,) = struct.unpack("=I", match[1])
            with suppress(CorruptionError):
                versions.add(records.unseal(layout.KEYS_KEY, chunk[match.end() : match.end() + size], str(path)))
    if len(versions) != 1:
        raise CorruptionError(str(path), "one version of the data keys", str(len(versions)))
    return versions.pop()


def _batches(items: Iterator[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    batch = []
    size = 0
    for key, value in items:
        batch.append((key, value))
        size += len(value)
        if size >= TRANSACTION_BYTES:
            yield batch
            batch = []
            size = 0
    yield batch


def _new_cluster_state(survey: PageSurvey, owner: StoreOwner, contents: dict[bytes, bytes]) -> State:
    def next_id(*names: bytes) -> int:
        keys = (key for name in names for key, _ in survey.items(name))
        return int.from_bytes(max(keys, default=b"")[: layout.ID_KEY.size]) + 1

    state = State()
    state.cluster_id, _, _ = records.decode_identity(contents[layout.IDENTITY_KEY])
    state.configuration = owner.configuration
    state.ack_inbox_token = secrets.token_hex(11)
    state.next_channel_id = next_id(layout.CHANNELS, layout.MESSAGES)
    state.next_subscription_id = next_id(layout.SUBSCRIPTIONS, layout.GROUPS)
    state.next_client_number = next_id(layout.CLIENTS)
    state.used_level = FEATURE_LEVEL
    if layout.FORMAT_KEY in contents:
        _, state.used_level = records.decode_version(contents[layout.FORMAT_KEY])
    return state
