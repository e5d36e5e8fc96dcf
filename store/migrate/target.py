"""Writes imported data to a new LMDB store.

Channels and messages are written first, in several transactions, and all other state in the last one. A store without a
cluster ID is therefore an unfinished import, and its channels show how far the import got. A background thread writes
each transaction while the next one is being filled.
"""

from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final

from store.constants import NEW_STORE_INDEX
from store.entries import block
from store.entries.message import timestamp_ns
from store.entries.operations import Append, Operation
from store.errors import WriteError
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment
from store.machine.state import Channel
from store.migrate.messages import Run
from store.migrate.survey import apply_all, find_or_create

TRANSACTION_BYTES: Final = 32 * 1024 * 1024
"""Bytes of imported message data after which the current LMDB transaction is committed."""

TERM: Final = 1


class TargetStore:
    """The store that an import writes to. `state` is its current content.

    `directory` must exist, and be either empty or left by an interrupted import.
    """

    def __init__(self, directory: Path, identity: StoreIdentity) -> None:
        """Open or create the store in `directory`. Raises StoreError."""
        self._backend = LmdbBackend(open_environment(directory, identity, is_synced=True), directory)
        self.state, index, _ = self._backend.load()
        self.index = max(index, NEW_STORE_INDEX)
        self._writer = ThreadPoolExecutor(1, thread_name_prefix="import-writer")
        self._writing: Future[None] | None = None

    def channel(self, name: str, first_seq: int) -> Channel:
        return find_or_create(self.state, name, first_seq, self._backend)

    def append(self, channel: Channel, run: Run) -> None:
        data = block.encode(run.messages)
        append = Append(channel.channel_id, run.first_seq, len(run.messages), len(data), timestamp_ns(run.messages[-1]))
        apply_all(self.state, (append,), (data,), self.index + 1, self._backend)
        # The original's timestamps can decrease at a restart. New messages follow the last one, not the highest.
        channel.last_timestamp_ns = append.last_timestamp_ns
        if self.state.changes.block_bytes >= TRANSACTION_BYTES:
            self.commit()

    def finish(self, operations: Sequence[Operation]) -> None:
        """Apply the final `operations`, and wait until everything is durable. Raises WriteError."""
        apply_all(self.state, operations, (), self.index + 1, self._backend)
        self.commit()
        self._wait()

    def commit(self) -> None:
        """Start writing the data imported since the last commit, in one background transaction. Raises WriteError.

        The call first waits for the previous transaction to finish.
        """
        self._wait()
        self.index += 1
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
