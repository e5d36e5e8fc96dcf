"""Verifies a data file that is not being written: its page structure, every record and every block of messages.

LMDB has no checksums, and reading a damaged page can crash the process. The page structure is therefore checked first,
without LMDB.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from store.encryption.keyring import Keyring
from store.errors import CorruptionError
from store.lmdb import layout, stored
from store.lmdb.environment import (
    Environment,
    StoreIdentity,
    environment_of,
    open_handle,
    translate_errors,
    verify_block,
)
from store.lmdb.load import load
from store.lmdb.structure import check_structure
from store.machine.state import State


@dataclass(frozen=True, slots=True)
class CheckedFile:
    """The contents of a data file that passed verification: its identity, and the state after entry `index`."""

    identity: StoreIdentity
    state: State
    index: int
    term: int


def check_file(path: Path, keyring_of: Callable[[bytes | None], Keyring | None] = lambda _: None) -> CheckedFile:
    """Verify the data file at `path` without modifying it. Any bytes after its last page are ignored.

    `keyring_of` receives the wrapped data keys stored in the file. If it returns no keyring, only the checksums of
    encrypted blocks are verified.

    Raises:
        EncryptionKeyError: raised by `keyring_of`.
        CorruptionError, FormatVersionError: the file is damaged or has a newer format.
        StoreError: LMDB cannot open the file.

    """
    check_structure(path)
    with translate_errors(str(path)), open_handle(path, is_read_only=True) as handle:
        environment = environment_of(handle, str(path), keyring_of, is_synced=False)
        state, index, term = load(environment)
        check_blocks(environment, state)
    return CheckedFile(environment.identity, state, index, term)


def check_records(path: Path) -> None:
    """Verify the data file at `path` as `check_file` does, except for its blocks of messages."""
    check_structure(path)
    with translate_errors(str(path)), open_handle(path, is_read_only=True) as handle:
        load(environment_of(handle, str(path), lambda _: None, is_synced=False))


def check_blocks(environment: Environment, state: State) -> None:
    """Verify each block's checksum, and that each channel's blocks cover its sequences exactly once."""
    path = environment.data_path
    next_seqs = {channel.channel_id: channel.first_seq for channel in state.channels.values()}
    end = (0, 0)
    with environment.handle.begin() as transaction:
        for key, data in transaction.cursor(environment.databases[layout.MESSAGES]):
            verify_block(key, data, path, environment.keyring)
            channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
            if (channel_id, first_seq) < end:
                where = f"{path}, channel {channel_id}, sequence {first_seq}"
                raise CorruptionError(where, "one block", "blocks that overlap")
            end = channel_id, first_seq + stored.count(data)
            next_seq = next_seqs.get(channel_id)
            if next_seq is not None and first_seq <= next_seq:
                next_seqs[channel_id] = max(next_seq, end[1])
    for channel in state.channels.values():
        found = next_seqs[channel.channel_id] - 1
        if found != channel.last_seq:
            where = f"{path}, channel {channel.name}"
            raise CorruptionError(where, f"blocks up to {channel.last_seq}", f"blocks without a gap up to {found}")
