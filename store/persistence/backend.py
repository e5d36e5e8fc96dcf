"""The interface between the store and its backend, which `LmdbBackend` and `SqlBackend` implement.

A transaction is atomic. It contains every change since the previous transaction, and the index of the last applied
entry. It writes the state as it was when the changes were collected, regardless of when it is committed.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, runtime_checkable

from store.machine.reading import BlockSource, LengthReader
from store.machine.state import State
from store.persistence.loader import SlowReader


@dataclass(frozen=True, slots=True)
class Transaction:
    """A prepared write that brings the backend up to date with entry `index`."""

    index: int
    block_bytes: int
    """The size in bytes of the blocks appended since the previous transaction, including any already removed."""
    commit: Callable[[], None]
    """Writes the changes durably. Called once, on the writer thread, and blocks. Any exception stops the process."""
    operations: int = 0
    """An estimate of the disk operations that merging this transaction with the next one would save."""


@runtime_checkable
class VerifiedSnapshot(Protocol):
    """Another node's snapshot that has been verified, loaded and given this node's identity.

    It must be either installed or discarded. `store.lmdb.snapshots.snapshot.PreparedCopy` implements this protocol.
    """

    @property
    def index(self) -> int: ...

    @property
    def term(self) -> int: ...

    @property
    def configuration(self) -> bytes:
        """The encoded Raft configuration as of `index`. Empty if there is none."""

    @property
    def state(self) -> State: ...

    def discard(self) -> None:
        """Release the snapshot's resources. Does nothing after it has been installed. May be called from any thread."""


class Backend(BlockSource, LengthReader, Protocol):
    """Persistent storage for the replicated state. Methods run on the store's thread unless they say otherwise."""

    @property
    def place(self) -> str:
        """A description of the file or database for log and error messages. It contains no secrets."""

    @property
    def write_delay_s(self) -> float:
        """How long a transaction that nothing waits for is delayed, so that it contains more changes."""

    @property
    def tail_start_bytes(self) -> int:
        """The size limit of the cache of recent messages until a read first misses that cache."""

    @property
    def reader(self) -> SlowReader:
        """The reader through which background threads load old messages."""

    def next_block(self, channel_id: int, seq: int) -> int:
        """Return the first sequence of the next block that starts after `seq`, or 0 if none. Raises CorruptionError."""

    def load(self) -> tuple[State, int, int]:
        """Return the stored state, with the index and term of its last entry. Raises CorruptionError."""

    @property
    def has_background_work(self) -> bool:
        """True if background work, such as compaction, needs a transaction even though the state has not changed.

        The store reads this property only while no transaction is being written.
        """

    def collect_part(self, state: State) -> bool:
        """If `state` has many unwritten changes, encode some of them for the next transaction and return True.

        This spreads the work of building a transaction over several loop iterations.
        """

    def collect(self, state: State, index: int, term: int) -> Transaction:
        """Move `state.changes` into a new transaction. `index` and `term` identify the last applied entry."""

    def sizes(self) -> tuple[int, int]:
        """Return the bytes in use, and the size to which the backend can grow without intervention. 0 means unknown."""

    def free_bytes(self) -> int:
        """Return the number of bytes that can still be written, or a very large number if there is no known limit."""

    def copy_bytes(self, state: State, /) -> int:
        """Estimate the size in bytes of a snapshot of `state`, which is the state that this backend persists."""

    def copy(self, directory: Path) -> tuple[int, int]:
        """Write a snapshot of the durable state into `directory` as an LMDB file. Return its last index and term.

        Blocks, and may be called from any thread. Raises StoreError, in which case no file is left.
        """

    def copy_key(self) -> bytes:
        """Return the data keys that another node needs to read the snapshots written so far, if any. Thread-safe."""

    def prepare(self, directory: Path, key: bytes, *, may_mend: bool = False) -> VerifiedSnapshot:
        """Verify and load a snapshot received from another node, so that it can be installed.

        `key` holds the encryption keys for the snapshot, from that node's `copy_key`. Takes ownership of `directory`.
        With `may_mend`, a file store accepts a snapshot with damaged messages, and keeps its own copies of them.
        Blocks, and may be called from any thread. Raises StoreError.
        """

    def install(self, prepared: VerifiedSnapshot) -> Backend:
        """Durably replace all data with a prepared snapshot. Close this backend and return the one to use instead.

        Raises WriteError, in which case the storage holds either the old state or the new one.
        """

    @property
    def cluster_record_max_bytes(self) -> int:
        """The size limit of the record with the cluster-wide fields of the state, in bytes."""

    @property
    def message_max_bytes(self) -> int:
        """The size of the largest encoded message that can be written, in bytes."""

    @property
    def write_error(self) -> str:
        """The error that is currently blocking writes while the backend retries. Empty if writes succeed."""

    def begin_shutdown(self) -> None:
        """Signal that the process is shutting down, to shorten the wait for an unreachable database. Thread-safe."""

    def close(self) -> None:
        """Close the backend, after waiting for any snapshot that is being written."""
