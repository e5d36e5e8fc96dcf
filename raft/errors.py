"""The exceptions of `raft`, with the party that must act on each.

    RaftError
    ├── NotLeaderError      caller: send the request to `leader_id`
    ├── RecoveryError       operator: the journal and the store do not match
    ├── CorruptionError     operator: the data on disk differs from what was written
    ├── VersionError        operator: the files were written by an incompatible release
    ├── IdentityError       operator: the directory belongs to another node
    ├── JournalInUseError   operator: another process has locked the directory
    ├── SyncFailedError     operator: a write or fsync failed, and the node has stopped
    ├── WireError           sending node: the bytes received are not a valid message
    ├── SelfCheckError      operator: an installed library is not the tested version
    └── InvariantError      developer: a bug

Programs should read an exception's attributes. `str()` returns the message for people.
"""

from pathlib import Path


class RaftError(Exception):
    """The base class of all exceptions that `raft` raises deliberately."""


class NotLeaderError(RaftError):
    """A proposal was refused, and not logged, because this node is not the serving leader.

    `leader_id` is the node ID of the current leader, or None if no leader is known.
    """

    def __init__(self, leader_id: str | None) -> None:
        super().__init__(f"this node is not the leader (leader: {'unknown' if leader_id is None else leader_id})")
        self.leader_id = leader_id


class RecoveryError(RaftError):
    """The journal does not continue from the store's last applied entry. Starting would lose or invent entries."""


class CorruptionError(RaftError):
    """`file` is damaged at byte `offset`. The node must not start, because acknowledged entries are missing."""

    def __init__(self, file: Path | str, offset: int, *, expected: str, found: str) -> None:
        super().__init__(f"{file} is damaged at byte {offset}: expected {expected}, found {found}")
        self.file = Path(file)
        self.offset = offset
        self.expected = expected
        self.found = found


class VersionError(RaftError):
    """`file` was written in format version `found`, but this release reads only version `supported`."""

    def __init__(self, file: Path | str, *, found: int, supported: int) -> None:
        super().__init__(f"{file} has journal format version {found}, but this release reads only version {supported}")
        self.file = Path(file)
        self.found = found
        self.supported = supported


class IdentityError(RaftError):
    """`directory` belongs to another node: its `field` is `found`, but this node is configured with `expected`."""

    def __init__(self, directory: Path | str, *, field: str, expected: str, found: str) -> None:
        super().__init__(
            f"journal directory {directory} has {field} {found!r}, but this node has {expected!r}:"
            " point the node to its own directory"
        )
        self.directory = Path(directory)
        self.field = field
        self.expected = expected
        self.found = found


class JournalInUseError(RaftError):
    """Another process has locked `directory`."""

    def __init__(self, directory: Path | str) -> None:
        super().__init__(f"journal directory {directory} is in use by another process")
        self.directory = Path(directory)


class SyncFailedError(RaftError):
    """A write or fsync of the journal's `file` failed. `__cause__` is the operating system's error.

    The operation is never retried: the kernel may have dropped the dirty pages, so a later successful fsync would prove
    nothing.
    """

    def __init__(self, file: Path | str, reason: str) -> None:
        super().__init__(f"the journal file {file} could not be written durably: {reason}")
        self.file = Path(file)
        self.reason = reason


class WireError(RaftError):
    """Data received from another node is malformed. The receiver logs the error and drops the data."""


class SelfCheckError(RaftError):
    """An installed library is not the version that `raft` was tested with."""


class InvariantError(RaftError):
    """An internal invariant was violated, which indicates a bug. The node stops to avoid further damage."""
