"""The targets of an import: a new LMDB store, or for a dry run a state in memory.

Channels and messages are written first, in several transactions, and all other state in the last one. A store without a
cluster ID is therefore an unfinished import, and its channels show how far the import got. A background thread writes
each transaction while the next one is being filled.

A cluster node records digests of its messages, so that it can keep its copy if another node's is chosen (O810). It also
derives each channel's ID from its name, because the nodes can find the channels in different orders.
"""

import zlib
from collections.abc import Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import astuple
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from stan_common.memory_budget import scaled
from store.constants import ENTRY_FORMAT_VERSION, NEW_STORE_INDEX, UNVERIFIED_FORMAT_VERSION
from store.encryption.operator_key import OperatorKey
from store.entries import block
from store.entries.entry import Entry
from store.entries.message import timestamp_ns
from store.entries.operations import NO_LIMITS, Append, DeleteChannel, Expire, Operation
from store.errors import InvariantError, WriteError
from store.files.room import require_room
from store.lmdb import layout, records
from store.lmdb.backend import LmdbBackend
from store.lmdb.digest_file import DigestFile, DigestRecorder
from store.lmdb.environment import (
    DATA_FILE,
    StoreIdentity,
    meta_content,
    open_environment,
    open_handle,
    start_compressing,
    translate_errors,
)
from store.machine import channels
from store.machine.apply import apply_entry
from store.machine.reading import LengthReader
from store.machine.state import Channel, Refusal, State
from store.original.messages import Run

TRANSACTION_BYTES: Final = scaled(32 * 1024 * 1024, at_least=1024 * 1024)
"""Bytes of imported message data after which the current LMDB transaction is committed."""

COMPRESSED_TRANSACTION_BYTES: Final = min(TRANSACTION_BYTES, 8 * 1024 * 1024)
"""The limit with compression. It is lower, because each transaction needs room in case it does not compress."""

TERM: Final = 1

SPACE_FACTOR: Final = 1.15
"""A bound on the size of a store relative to that of its messages. Up to an eighth of a block's pages is padding."""

NAMED_IDS: Final = 1 << 24
"""The number of channel IDs that names map to. Most IDs that an SQL store allows remain for later channels."""


class TargetStore:
    """The store that an import writes to. `state` is its current content.

    `directory` must exist, and be either empty or left by an interrupted import.
    """

    def __init__(
        self,
        directory: Path,
        identity: StoreIdentity,
        operator_key: OperatorKey | None = None,
        *,
        records_digests: bool = False,
        is_serving: bool = True,
        is_compressing: bool = False,
    ) -> None:
        """Open or create the store in `directory`. See `require_room` for `is_serving`. Raises StoreError."""
        environment = open_environment(directory, identity, is_synced=True, operator_key=operator_key)
        self._transaction_bytes = TRANSACTION_BYTES
        if is_compressing:
            self._transaction_bytes = COMPRESSED_TRANSACTION_BYTES
            try:
                environment = start_compressing(environment)
            except BaseException:
                environment.close()
                raise

        self._backend = LmdbBackend(environment, directory)
        self.state, index, _ = self._backend.load()
        self.index = max(index, NEW_STORE_INDEX)
        self._digest_file = partial(DigestFile, directory, environment.keyring)
        self._recorder = DigestRecorder(self._digest_file(), self.index) if records_digests else None
        self._require_room = partial(
            require_room, directory, task="the import's next step", advice="enlarge the volume", is_serving=is_serving
        )
        self._writer = ThreadPoolExecutor(1, thread_name_prefix="import-writer")
        self._writing: Future[None] | None = None

    @property
    def records_digests(self) -> bool:
        return self._recorder is not None

    def channel(self, name: str, first_seq: int) -> Channel:
        return find_or_create(self.state, name, first_seq, is_named=self.records_digests)

    def append(self, channel: Channel, run: Run) -> None:
        data = block.encode(run.messages)
        append = Append(channel.channel_id, run.first_seq, len(run.messages), len(data), timestamp_ns(run.messages[-1]))
        apply_all(self.state, (append,), (data,), self.index + 1, self._backend)
        # The original's timestamps can decrease at a restart. New messages follow the last one, not the highest.
        channel.last_timestamp_ns = append.last_timestamp_ns
        if self._recorder is not None:
            self._recorder.add(channel.channel_id, run.first_seq, run.messages)
        if self.state.changes.block_bytes >= self._transaction_bytes:
            self._wait()
            self._require_room(self.state.changes.block_bytes)
            self.commit()

    def remove(self, outdated: Sequence[Channel]) -> None:
        """Delete channels in a transaction of their own, because their IDs can be used again."""
        for channel in outdated:
            apply_all(self.state, (DeleteChannel(channel.channel_id),), (), self.index + 1, self._backend)
            if self._recorder is not None:
                self._recorder.remove(channel.channel_id)
        if outdated:
            self.commit()

    def trim(self, channel: Channel, first_seq: int) -> None:
        """Remove the messages before `first_seq`, which must have been written. Their digests remain valid."""
        apply_all(self.state, (Expire(channel.channel_id, first_seq),), (), self.index + 1, self._backend)

    def finish(self, operations: Sequence[Operation]) -> None:
        """Apply the final `operations`, and wait until everything is durable. Raises WriteError."""
        apply_all(self.state, operations, (), self.index + 1, self._backend)
        self.commit()
        self._wait()
        if self._recorder is not None and self.state.cluster_id:
            self.end_digests()
            self._recorder.file.path.unlink()

    def end_digests(self) -> None:
        """Write the digests in the form that a running node reads. All messages must have been committed."""
        assert self._recorder is not None
        self._digest_file(self.state.ack_inbox_token).write(self._recorder.digests)
        self._recorder.record(self.index)  # after a crash before the takeover's commit, the import can continue

    def commit(self) -> None:
        """Wait for the previous transaction, then start writing all unwritten data in a thread. Raises WriteError."""
        self._wait()
        self.index += 1
        if self._recorder is not None:
            self._recorder.record(self.index)
        transaction = self._backend.collect(self.state, self.index, TERM)
        self._writing = self._writer.submit(transaction.commit)
        self.state.tail.evict(self.index)

    def _wait(self) -> None:
        writing, self._writing = self._writing, None
        if writing is not None:
            try:
                writing.result()
            except Exception as error:
                raise WriteError(self._backend.place, error) from error

    def close(self) -> None:
        """Wait for the transaction in progress, then close the store."""
        self._writer.shutdown()
        self._backend.close()


class DryRunTarget:
    """The target of a dry run. It has the interface of `TargetStore`, but only counts messages and writes nothing."""

    def __init__(self) -> None:
        self.state = State()

    def channel(self, name: str, first_seq: int) -> Channel:
        return find_or_create(self.state, name, first_seq)

    def append(self, channel: Channel, run: Run) -> None:
        channel.last_seq += len(run.messages)
        channel.total_bytes += sum(map(len, run.messages))

    def apply(self, operations: Iterable[Operation]) -> None:
        apply_all(self.state, list(operations), (), 1, NoBlocks())


def find_or_create(state: State, name: str, first_seq: int, *, is_named: bool = False) -> Channel:
    """Return the channel `name`. If it does not exist, create it so that its first message gets `first_seq`."""
    channel = state.channels.get(name)
    if channel is None:
        channel_id = zlib.crc32(name.encode()) % NAMED_IDS + 1 if is_named else state.next_channel_id
        while channel_id in state.channels_by_id:  # if another node chooses otherwise, it fetches the channel whole
            channel_id += 1
        channel = Channel(channel_id, name, NO_LIMITS, first_seq, first_seq - 1)
        channels.add(state, channel)
    return channel


def mark_unverified(directory: Path, identity: StoreIdentity) -> None:
    """Turn an unfinished import into the incomplete store of a new member. Raises StoreError."""
    contents = {
        layout.IDENTITY_KEY: records.encode_identity(*astuple(identity)),
        layout.APPLIED_KEY: records.encode_applied(0, 0),
    }
    with (
        translate_errors(str(directory / DATA_FILE)),
        open_handle(directory) as handle,
        handle.begin(write=True) as transaction,
    ):
        meta = handle.open_db(layout.META, txn=transaction, create=False)
        old_format = meta_content(transaction, meta, layout.FORMAT_KEY, str(directory / DATA_FILE))
        contents[layout.FORMAT_KEY] = records.with_compression(
            records.encode_version(UNVERIFIED_FORMAT_VERSION), is_allowed=records.may_have_compressed(old_format)
        )
        for key, content in contents.items():
            transaction.put(key, records.seal(key, content), db=meta)


def apply_all(
    state: State, operations: Sequence[Operation], blocks: Sequence[bytes], index: int, reader: LengthReader
) -> None:
    """Apply `operations` to `state` as the log entry `index`. Raises InvariantError if any of them is refused."""
    entry = Entry(ENTRY_FORMAT_VERSION, 0, list(operations), memoryview(b"".join(blocks)))
    for operation, result in zip(operations, apply_entry(state, entry, index, reader), strict=True):
        if isinstance(result, Refusal):
            raise InvariantError(f"imported state is inconsistent: {operation}: {result.text}")


class NoBlocks:
    """A stub for applying operations that never read stored messages, as in a dry run. Every method raises."""

    def block_at(self, channel_id: int, seq: int) -> NoReturn:
        raise InvariantError(f"unexpected read of message {seq} of channel {channel_id} during an import")

    sizes_from = lengths_at = block_at
