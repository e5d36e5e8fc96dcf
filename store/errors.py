"""The exceptions that the store raises, and how each is handled.

    StoreError
    ├── DirectoryInUseError           operator: another process is using the data directory
    │   └── OriginalRunningError      operator: the original is using the database
    ├── ProcessIdInUseError           retry in another process: a reader in another container has this one's ID
    ├── LockLostError                 operator: the lock was lost, so this process must exit
    │   └── LostCommitsError          operator: the database reverted to an earlier state
    ├── ForeignDirectoryError         operator: the directory contains the original's data
    ├── IdentityError                 operator: the directory belongs to another cluster or node
    ├── FormatVersionError            operator: the data was written by a newer release
    ├── EncryptionKeyError            operator: the encryption key is missing or wrong
    ├── DecryptionError               operator: data is damaged or was encrypted with another key
    ├── EncryptedSourceError          operator: messages to import are encrypted, and no key matches
    ├── CorruptionError               operator: stored data is damaged
    │   ├── DamagedBlockError         skip or repair: the other blocks can still be read
    │   └── UnreadableError           retry: a query has failed
    │       └── UnreachableError      retry: the database is not responding
    ├── GapError                      skip: rows were deleted from a standalone server's database
    ├── NotLoadedError                retry: the messages are still being read from the disk or the database
    ├── SourceError                   operator: the SQL data source name is invalid
    ├── DatabaseError                 the SQL database rejected a statement
    │   ├── DatabaseConflictError     retry: conflict with a concurrent transaction
    │   ├── RowExistsError            operator: duplicate key, so another server must have written the row
    │   └── DatabaseLostError         retry: the connection broke or timed out
    │       └── DatabaseUnreachableError  no connection can be established
    ├── EntryError                    stop the node: a log entry cannot be decoded
    ├── WriteError                    stop the node: a transaction failed, and it is never retried
    └── InvariantError                stop the node before the state is written: this is a bug

A refused operation is not an exception but a result: see `store.machine.state.Refusal`.
"""

from collections.abc import Callable
from textwrap import shorten
from typing import Final, Protocol

from stan_common.go_text import quote

STATEMENT_MAX_CHARACTERS: Final = 250
"""The maximum length of an SQL statement in an error message. A statement can contain a thousand rows."""


class StoreError(Exception):
    """The base class of all exceptions that the store raises deliberately."""


def _quoted(place: str) -> str:
    """Put a directory path in quotes. A database description already quotes its name and is returned unchanged."""
    return place if '"' in place else f'"{place}"'


class DirectoryInUseError(StoreError):
    """Another process holds the store's lock. `directory` is a path or a description of a database (O459)."""

    def __init__(self, directory: str) -> None:
        super().__init__(f"store {_quoted(directory)} is in use by another process")
        self.directory = directory


class OriginalRunningError(DirectoryInUseError):
    """The original is using the database `place`, with or without the store lock. `session` names its connection."""

    def __init__(self, place: str, session: str) -> None:
        super().__init__(place)
        self.args = (f"store {_quoted(place)} is in use by another process: the original server as {session}",)
        self.session = session


class ProcessIdInUseError(StoreError):
    """A process in another container reads the store with this process's ID, by which LMDB identifies readers."""


class LockLostError(StoreError):
    """This process has lost the lock on the store `place`, so another process may be writing to it."""

    def __init__(self, place: str) -> None:
        super().__init__(f"lost the lock on store {_quoted(place)}")
        self.place = place


class LostCommitsError(LockLostError):
    """The database `place` has reverted to a state older than its last acknowledged commit."""

    def __init__(self, place: str) -> None:
        super().__init__(place)
        reason = "for example after a failover to a lagging standby"
        self.args = (f"{place} has lost committed transactions, {reason}: restart to continue with the remaining data",)


class ForeignDirectoryError(StoreError):
    """The data directory contains files of the original, and no store of this server (O531)."""

    def __init__(self, directory: str) -> None:
        super().__init__(f'"{directory}" contains data of the original server: start this server on it to take it over')
        self.directory = directory


class IdentityError(StoreError):
    """An identity field in the store, such as the cluster ID, differs from the configured value."""

    def __init__(self, field: str, given: str, recovered: str) -> None:
        super().__init__(f'{field} "{given}" does not match recovered value of "{recovered}"')
        self.field, self.given, self.recovered = field, given, recovered


class FormatVersionError(StoreError):
    """Data has the format version `found`, but this release reads only versions up to `supported` (O533)."""

    def __init__(self, what: str, found: int, supported: int) -> None:
        super().__init__(f"{what} has format version {found}, this program supports versions 1 to {supported}")
        self.what, self.found, self.supported = what, found, supported


class EncryptionKeyError(StoreError):
    """The store is encrypted, and the operator supplied no key or the wrong key (O576, O577)."""


class DecryptionError(StoreError, ValueError):
    """A value cannot be decrypted, because it is damaged or was encrypted with another key."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} cannot be decrypted: it was encrypted with another key, or is damaged")
        self.what = what


class EncryptedSourceError(StoreError):
    """The original's file `name` has encrypted messages, the first at `seq`, that no supplied key decrypts (O580)."""

    def __init__(self, name: str, seq: int, *, has_key: bool = False) -> None:
        reason = "was encrypted with a different key" if has_key else "looks encrypted, and no key was given"
        super().__init__(f"{name}: message {seq} {reason}")
        self.name, self.seq, self.has_key = name, seq, has_key


class CorruptionError(StoreError):
    """Stored data is damaged. `where` identifies the data, for example a file, or a channel and sequence."""

    def __init__(self, where: str, expected: str, found: str) -> None:
        super().__init__(f"{where} is damaged: expected {expected}, found {found}")
        self.where, self.expected, self.found = where, expected, found


class DamagedBlockError(CorruptionError):
    """A block of a file store is unreadable. The channel's next block begins with `next_seq`, which is 0 if none."""

    def __init__(self, where: str, cause: CorruptionError, next_seq: int) -> None:
        super().__init__(where, cause.expected, cause.found)
        self.next_seq = next_seq


class UnreadableError(CorruptionError):
    """The data at `where` is temporarily unreadable. A later attempt may succeed."""

    def __init__(self, where: str, reason: str) -> None:
        super().__init__(where, "an answer", "none")
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.where} cannot be read: {self.reason}"


class UnreachableError(UnreadableError):
    """The data at `where` is unreadable because the database does not respond, and so is all other data."""


class GapError(StoreError):
    """The messages `seqs` have no rows, and readers skip them (O632). None was newer than `timestamp_ns`."""

    def __init__(self, seqs: range, timestamp_ns: int) -> None:
        super().__init__()
        self.seqs, self.timestamp_ns = seqs, timestamp_ns


class MessageLoad(Protocol):
    """A background read of old messages or their sizes. Its result stays cached while this object is referenced."""

    def when_done(self, callback: Callable[[], object]) -> None:
        """Call `callback` on the store's thread once the read has succeeded or failed."""


class NotLoadedError(StoreError):
    """The messages are being read in the background, so the caller must repeat its read when `load` is done.

    The repeated read can raise this error again, for other messages.
    """

    def __init__(self, load: MessageLoad) -> None:
        super().__init__()
        self.load = load


class SourceError(StoreError):
    """The SQL data source name is invalid (O563, O564). The message never includes parts that may be secret."""


class DatabaseError(StoreError):
    """The database rejected `statement` for `reason` (O565). Neither contains passwords or parameter values."""

    def __init__(self, statement: str, reason: str) -> None:
        shown = shorten(statement, STATEMENT_MAX_CHARACTERS, placeholder=" …")
        super().__init__(f"sql: error executing {quote(shown)}: {reason}")
        self.statement, self.reason = statement, reason


class DatabaseConflictError(DatabaseError):
    """The transaction lost a conflict with a concurrent transaction. It can be retried immediately."""


class RowExistsError(DatabaseError):
    """A row with the same key already exists."""


class DatabaseLostError(DatabaseError):
    """The database connection broke or timed out. The transaction can be retried later.

    If `statement` is COMMIT, it is unknown whether the transaction was committed.
    """


class DatabaseUnreachableError(DatabaseLostError):
    """No connection to the database `place` can be established."""

    def __init__(self, place: str, reason: str) -> None:
        super().__init__("BEGIN", reason)
        self.place = place
        self.args = (f"sql: cannot connect to {place}: {reason}",)


class EntryError(StoreError):
    """A log entry is malformed and cannot be decoded."""


class WriteError(StoreError):
    """A write to `path` failed. The contents of the disk are now unknown, so the process must exit."""

    def __init__(self, path: str, reason: BaseException) -> None:
        super().__init__(f"writing to {path} failed: {str(reason) or type(reason).__name__}")
        self.path, self.reason = path, reason
        self.__cause__ = reason  # the writer thread passes this error on without raising it


class InvariantError(StoreError):
    """An internal invariant was violated, which indicates a bug."""
