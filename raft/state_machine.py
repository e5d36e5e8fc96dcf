"""The interfaces that `raft` requires of the store, which turns committed entries into state.

Every committed entry is applied exactly once, in log order, on every node. After a restart, replay begins with the
entry after `last_applied`. An entry without data is a new leader's no-op, and changes only `last_applied`. The store
also keeps the newest cluster configuration, because a snapshot without it would lose the list of members.
"""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol


class CommittedEntry(NamedTuple):
    """A committed log entry, as it is passed to the state machine."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is never called on an entry
    term: int
    data: memoryview
    """The entry's payload without its leading type byte. The memory stays valid for as long as it is referenced."""
    is_configuration: bool = False
    """Whether `data` is a cluster configuration rather than a batch of operations."""
    encoded_from: object = None
    """The unencoded form of `data` if this node proposed the entry, or None. It saves decoding and validating."""


class StateMachine(Protocol):
    """Applies committed entries. `store.store.Store` implements it.

    Its methods are called only on the event loop's thread, and never reentrantly.
    """

    def last_applied(self) -> tuple[int, int]:
        """Return the index and term of the last applied entry, durable or not, or (0, 0) if there is none."""

    def configuration(self) -> bytes:
        """Return the encoded cluster configuration as of `last_applied`, or empty bytes if none has been applied."""

    def is_ready_for(self, entry: CommittedEntry, resume: Callable[[], object]) -> bool:
        """Return whether the next batch of operations can be applied without waiting for a read.

        If not, the read runs in the background, and `resume` is called when it is worth asking again.
        """

    def apply(self, entries: Iterable[CommittedEntry]) -> Sequence[object]:
        """Apply consecutive entries that start at `last_applied` + 1, and return one result for each.

        A refused operation is reported as a result. Any exception stops the node, and no later entry is applied.
        """

    def is_full(self) -> bool:
        """Return whether too much applied data is not yet on disk, so that applying further entries must pause.

        `RaftNode.trim` resumes applying when more data has become durable.
        """

    def durable_index(self) -> int:
        """Return the index of the last applied entry that survives a power failure. Later ones are never trimmed."""


class PreparedSnapshot(Protocol):
    """A snapshot from another node that has been verified, loaded and given this node's identity, ready to install."""

    @property
    def index(self) -> int:
        """The index of the last entry that the snapshot contains."""

    @property
    def term(self) -> int:
        """The term of the last entry that the snapshot contains."""

    @property
    def configuration(self) -> bytes:
        """The encoded cluster configuration as of `index`, or empty bytes if there is none."""

    def discard(self) -> None:
        """Close the snapshot and delete its files, unless it has been installed. Callable from any thread."""


class SnapshotStore(Protocol):
    """Creates snapshots of the store, and installs snapshots that another node created."""

    def write_soon(self) -> None:
        """Request that the applied entries be made durable. Call this on the event loop's thread."""

    def when_durable(self, callback: Callable[[], None]) -> None:
        """Act as `write_soon` does, and call `callback` on the event loop once those entries are durable."""

    def copy_bytes(self) -> int:
        """Return the estimated size of a snapshot. Call this on the event loop's thread."""

    def copy(self, directory: Path) -> tuple[int, int]:
        """Write a consistent snapshot of the durable state into `directory`, which must exist and be empty.

        Returns the index and term of the last entry in the snapshot. The call blocks, and may be made from any thread.
        After an error, no file is left in the directory.
        """

    def copy_key(self) -> bytes:
        """Return the keys with which another node can decrypt the snapshots written so far. Thread-safe."""

    def prepare(self, directory: Path, key: bytes = b"", *, may_mend: bool = False) -> PreparedSnapshot:
        """Verify and load another node's snapshot, which `key` decrypts, and durably mark it as this node's data.

        The store takes ownership of `directory`, which must be on the same file system as the data directory. The
        directory is removed after a failure, `discard` or `install`. The call blocks, and may be made from any thread.
        It raises a store error if the snapshot is damaged or belongs to another cluster.

        With `may_mend`, a file store accepts a snapshot with damaged messages, and keeps its own copies of them.
        """

    def install(self, prepared: PreparedSnapshot) -> None:
        """Durably replace the state with the snapshot, and set `last_applied` to the snapshot's index.

        Called on the event loop's thread. Any exception stops the node, which then has either the old state or the new
        one.
        """
