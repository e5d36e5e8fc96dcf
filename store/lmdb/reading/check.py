"""Verifies a data file that is not being written: its page structure, every record and every block of messages.

LMDB has no checksums, and reading a damaged page can crash the process. The page structure is therefore checked first,
without LMDB.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final

from store.encryption.keyring import Keyring
from store.errors import CorruptionError
from store.lmdb import layout, placement, records, stored
from store.lmdb.environment import (
    Environment,
    StoreIdentity,
    check_format,
    environment_of,
    open_handle,
    translate_errors,
    verify_block,
)
from store.lmdb.layout import Record
from store.lmdb.reading.load import ReceivedRecords, Tables, load, load_records, single_content
from store.lmdb.reading.structure import check_structure
from store.machine.state import Channel, State

MAPPED_MAX_BYTES: Final = 1024 * 1024 * 1024
"""How much is read before the file is mapped again. That frees the page tables, which take 2 MiB for each GiB."""


@dataclass(frozen=True, slots=True)
class CheckedFile:
    """The contents of a data file that passed verification: its identity, and the state after entry `index`."""

    identity: StoreIdentity
    state: State
    index: int
    term: int


def without_keys(_wrapped: bytes | None) -> None:
    """Unwrap no data keys, so that a file can be verified without the operator's key."""


def check_file(
    path: Path,
    keyring_of: Callable[[bytes | None], Keyring | None] = without_keys,
    *,
    is_strict: bool = False,
    advance: Callable[[int], None] = lambda _: None,
) -> CheckedFile:
    """Verify the data file at `path` without modifying it. Any bytes after its last page are ignored.

    `keyring_of` receives the wrapped data keys stored in the file. If it returns no keyring, only the checksums of
    encrypted blocks are verified. With `is_strict`, a page structure that cannot be verified raises StoreError.
    `advance` receives the size of each block.

    Raises:
        EncryptionKeyError: raised by `keyring_of`.
        CorruptionError, FormatVersionError: the file is damaged or has a newer format.
        StoreError: LMDB cannot open the file.

    """
    check_structure(path, is_required=is_strict)
    with translate_errors(str(path)), open_handle(path, is_read_only=True) as handle:
        environment = environment_of(handle, str(path), keyring_of, is_synced=False)
        state, index, term = load(environment)
        check_blocks(environment, state, advance)
    return CheckedFile(environment.identity, state, index, term)


def check_stream(
    stream: Iterator[Record], place: str, keyring_of: Callable[[bytes | None], Keyring | None]
) -> tuple[CheckedFile, set[bytes]]:
    """Verify all records of a store in one pass, as `check_file` does. They must be ordered by database and key.

    Returns the contents, and the IDs of the data keys that the blocks use.
    """
    tables: Tables = {name: [] for name in layout.DATABASES}

    # The messages come last, so only the other records and the first block are held in memory.
    for name, key, value in stream:
        tables[name].append((key, value))
        if name == layout.MESSAGES:
            break
    blocks = chain(tables[layout.MESSAGES], ((key, value) for _, key, value in stream))

    source = ReceivedRecords(tables, place)
    with translate_errors(place):
        check_format(single_content(source, layout.FORMAT_KEY), place)
        identity = StoreIdentity(*records.decode_identity(single_content(source, layout.IDENTITY_KEY)))
        checked = CheckedFile(identity, *load_records(source))
        has_keys = any(source.items(layout.META, layout.KEYS_KEY))
        keyring = keyring_of(single_content(source, layout.KEYS_KEY) if has_keys else None)
        return checked, check_block_items(blocks, checked.state, place, keyring)


def check_records(path: Path) -> None:
    """Verify the data file at `path` as `check_file` does, except for its blocks of messages."""
    check_structure(path)
    with translate_errors(str(path)), open_handle(path, is_read_only=True) as handle:
        environment = environment_of(handle, str(path), lambda _: None, is_synced=False)
        load(environment)
        with handle.begin(buffers=True) as transaction:
            for key in transaction.cursor(environment.databases[layout.MESSAGES]).iternext(values=False):
                layout.MESSAGE_KEY.unpack(key)  # a key of another length fails the writer


def check_blocks(environment: Environment, state: State, advance: Callable[[int], None] = lambda _: None) -> set[bytes]:
    """Run `check_block_items` on all blocks. No transaction may be open. `advance` receives the size of each block."""
    with closing(_read_blocks(environment, advance)) as items:
        return check_block_items(items, state, environment.data_path, environment.keyring)


def check_block_items(
    items: Iterable[tuple[bytes, bytes]], state: State, place: str, keyring: Keyring | None
) -> set[bytes]:
    """Verify each block's checksum, and that each channel's blocks cover its sequences exactly once.

    Returns the IDs of the data keys that the blocks use.
    """
    key_ids = set()

    def verified_spans() -> Iterator[placement.Span]:
        end = placement.START
        for key, data in items:
            verify_block(key, data, place, keyring)
            key_ids.add(stored.data_key_id(data))
            span = placement.span(key, data)
            placement.check_order(end, span.start, place)
            yield span
            end = span.end
            channel = state.channels_by_id.get(end[0])
            if channel is not None and span.start[1] <= channel.last_seq + 1 < end[1]:
                raise _wrong_end(place, channel, end[1] - 1)

    for channel, seqs in placement.gaps(verified_spans(), state.channels_by_id):
        raise _wrong_end(place, channel, seqs.start - 1)
    return key_ids


def _read_blocks(environment: Environment, advance: Callable[[int], None]) -> Generator[tuple[bytes, bytes]]:
    handle, key = environment.handle, b""
    while True:
        with handle.begin() as transaction:
            cursor, size = transaction.cursor(environment.databases[layout.MESSAGES]), 0
            items = cursor if cursor.set_range(key) else ()
            for key, data in items:
                if size >= MAPPED_MAX_BYTES:
                    break
                size += len(data)
                advance(len(data))
                yield key, data
            else:
                return

        # Setting the same size maps the file again. The next transaction resumes at `key`, which was not yielded.
        handle.set_mapsize(handle.info()["map_size"])


def _wrong_end(place: str, channel: Channel, actual: int) -> CorruptionError:
    where = f"{place}, channel {channel.name}"
    return CorruptionError(where, f"blocks up to {channel.last_seq}", f"blocks without a gap up to {actual}")
