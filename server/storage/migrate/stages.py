"""The stages of a data directory that both the original and this server may use, and its transitions (O531). Pure.

The table keeps three invariants:

1. No start of the original deletes or changes this server's data. The original takes every subdirectory for a channel,
   so a stop file (`store.files.directory.STOP_FILE`) makes it exit wherever this server has data.
2. If each server may have messages that the other lacks, neither serves the directory until the operator has chosen.
3. No event deletes the only copy of a message. Only `finish` deletes anything, and only what has been imported.
"""

from enum import Enum, auto
from pathlib import PurePath
from typing import Final, NamedTuple

from server.errors import DataError
from stan_common.shell import shell_quote


class DirectoryStage(Enum):
    """The state of a data directory."""

    EMPTY = auto()
    ORIGINAL = auto()
    """Only the original has data. This server may have an unfinished copy of it, or a vote."""
    COMMITTED = auto()
    """The takeover is decided, but the store is not in place yet, or has not received the cluster's data."""
    TAKEN_OVER = auto()
    """This server has data, and the original has not written to its own files since."""
    RESTORED = auto()
    """A backup was restored beside the original's files, which may have messages that the backup lacks."""
    FORKED = auto()
    """Both servers have written. Either the takeover left no stop file, or the operator moved data away and back."""
    OWN = auto()
    """Only this server has data. Remains of the original's files are of no use, and have been imported."""


class DirectoryEvent(Enum):
    """What an operator can do with a directory. No command checks ORIGINAL_STARTED or RESTORED, but the tests do."""

    SERVER_STARTED = auto()
    ORIGINAL_STARTED = auto()
    COPIED_AHEAD = auto()
    RESTORED = auto()
    """A backup is restored into the directory for this server's files, which the operator has emptied."""
    EXPORTED = auto()
    FINISHED = auto()
    """`migrate finish` deletes the original's files."""
    SEPARATED = auto()
    """`migrate finish --to` moves the original's files elsewhere."""
    UNDONE = auto()
    """`migrate undo` moves this server's data elsewhere."""


class DirectoryFacts(NamedTuple):
    """What is in a directory."""

    has_original: bool
    """Whether the original's files exist. Beside data of this server, files without content do not count."""
    is_imported: bool = False
    """Whether this server has committed a takeover of those files, as opposed to finding a backup beside them."""
    has_data: bool = False
    """Whether this server's store is in place and, in a cluster, has received the cluster's data."""
    original_has_written: bool = False
    is_original_whole: bool = True
    """Whether the original could still start on its files. It cannot once their removal has begun."""


def stage_of(facts: DirectoryFacts) -> DirectoryStage:
    if not facts.has_data and not facts.is_imported:
        return DirectoryStage.ORIGINAL if facts.has_original else DirectoryStage.EMPTY
    if facts.has_original and facts.original_has_written:
        return DirectoryStage.FORKED
    if not facts.has_data:
        return DirectoryStage.COMMITTED
    if facts.has_original and not facts.is_imported:
        return DirectoryStage.RESTORED
    return DirectoryStage.TAKEN_OVER if facts.has_original and facts.is_original_whole else DirectoryStage.OWN


_STOPPED: Final = "the original exits at the stop file"
_NO_DATA: Final = "{dir} has no data: specify the server's -dir"
_NOT_TAKEN_OVER: Final = "this server has not taken over {dir} yet: start it first, and wait until it serves"
_TAKEN_OVER: Final = "this server has already taken over {dir}"
_NO_WAY_BACK: Final = (
    "{dir} no longer has the original's data: to roll back, run nats-streaming-server export stan-file"
)
_NOT_IMPORTED: Final = (
    "{dir} was restored from a backup, so the original's files may have messages that exist nowhere else: move them"
    " with --to PATH"
)
_FORKED: Final = (
    "the original server has written to {dir} since this server took it over, so each may have messages that the other"
    " lacks. To continue with this server's data, run: stan-admin migrate finish --dir {dir} --to PATH. To continue"
    " with the original's, run on every node: stan-admin migrate undo --dir {dir} --to PATH. Both keep the other data"
    " in PATH"
)

_WITH_BOTH: Final[dict[DirectoryEvent, DirectoryStage | str]] = {
    DirectoryEvent.SERVER_STARTED: DirectoryStage.TAKEN_OVER,
    DirectoryEvent.ORIGINAL_STARTED: _STOPPED,
    DirectoryEvent.COPIED_AHEAD: _TAKEN_OVER,
    DirectoryEvent.RESTORED: DirectoryStage.RESTORED,
    DirectoryEvent.FINISHED: DirectoryStage.OWN,
    DirectoryEvent.SEPARATED: DirectoryStage.OWN,
    DirectoryEvent.UNDONE: DirectoryStage.ORIGINAL,
}

TABLE: Final[dict[DirectoryStage, dict[DirectoryEvent, DirectoryStage | str]]] = {
    DirectoryStage.EMPTY: {
        DirectoryEvent.SERVER_STARTED: DirectoryStage.OWN,
        DirectoryEvent.ORIGINAL_STARTED: DirectoryStage.ORIGINAL,
        DirectoryEvent.COPIED_AHEAD: _NO_DATA,
        DirectoryEvent.RESTORED: DirectoryStage.OWN,
        DirectoryEvent.EXPORTED: _NO_DATA,
        DirectoryEvent.FINISHED: _NO_DATA,
        DirectoryEvent.SEPARATED: _NO_DATA,
        DirectoryEvent.UNDONE: _NO_DATA,
    },
    DirectoryStage.ORIGINAL: {
        DirectoryEvent.SERVER_STARTED: DirectoryStage.TAKEN_OVER,  # through COMMITTED
        DirectoryEvent.ORIGINAL_STARTED: DirectoryStage.ORIGINAL,
        DirectoryEvent.COPIED_AHEAD: DirectoryStage.ORIGINAL,
        DirectoryEvent.RESTORED: DirectoryStage.RESTORED,
        DirectoryEvent.EXPORTED: _NOT_TAKEN_OVER,
        DirectoryEvent.FINISHED: _NOT_TAKEN_OVER,
        DirectoryEvent.SEPARATED: _NOT_TAKEN_OVER,
        DirectoryEvent.UNDONE: DirectoryStage.ORIGINAL,
    },
    DirectoryStage.COMMITTED: {
        **_WITH_BOTH,
        DirectoryEvent.EXPORTED: _NOT_TAKEN_OVER,
        DirectoryEvent.FINISHED: _NOT_TAKEN_OVER,
        DirectoryEvent.SEPARATED: _NOT_TAKEN_OVER,
    },
    DirectoryStage.TAKEN_OVER: {**_WITH_BOTH, DirectoryEvent.EXPORTED: DirectoryStage.TAKEN_OVER},
    DirectoryStage.RESTORED: {
        **_WITH_BOTH,
        DirectoryEvent.SERVER_STARTED: DirectoryStage.RESTORED,
        DirectoryEvent.EXPORTED: DirectoryStage.RESTORED,
        DirectoryEvent.FINISHED: _NOT_IMPORTED,
    },
    DirectoryStage.FORKED: {
        **_WITH_BOTH,
        DirectoryEvent.SERVER_STARTED: _FORKED,
        DirectoryEvent.EXPORTED: _FORKED,
        DirectoryEvent.FINISHED: _FORKED,
    },
    DirectoryStage.OWN: {
        DirectoryEvent.SERVER_STARTED: DirectoryStage.OWN,
        DirectoryEvent.ORIGINAL_STARTED: _STOPPED,
        DirectoryEvent.COPIED_AHEAD: _TAKEN_OVER,
        DirectoryEvent.RESTORED: DirectoryStage.OWN,
        DirectoryEvent.EXPORTED: DirectoryStage.OWN,
        DirectoryEvent.FINISHED: DirectoryStage.OWN,
        DirectoryEvent.SEPARATED: DirectoryStage.OWN,
        DirectoryEvent.UNDONE: _NO_WAY_BACK,
    },
}
"""For each event in each stage, the next stage, or the reason why the event is refused and changes nothing."""


def check(stage: DirectoryStage, event: DirectoryEvent, directory: PurePath) -> None:
    """Raise DataError if `event` is refused in `stage`."""
    outcome = TABLE[stage][event]
    if isinstance(outcome, str):
        raise DataError(outcome.format(dir=shell_quote(directory)))
