"""Verifies that the installed PySyncObj is the version that `Consensus` was tested with.

`Consensus` overrides and reads private names, so another version could silently fall back to library behaviour that
loses data. The check runs at every start. Allow a new version only after the cluster simulation has passed with it.
"""

from collections.abc import Iterable
from types import ModuleType
from typing import Final

from raft.errors import SelfCheckError

ALLOWED_VERSION: Final = "0.3.17"

REPLACED_GLOBALS: Final = ("monotonicTime", "pickle")
"""The globals of `pysyncobj.syncobj` that `Consensus` replaces."""

PRIVATE_METHODS: Final = (
    "_SyncObj__generateRaftTimeout",
    "_SyncObj__getEntries",
    "_SyncObj__sendAppendEntries",
    "_applyCommand",
)
"""The private methods that `Consensus` must override. An override of a renamed method would go unused."""

PRIVATE_ATTRIBUTES: Final = (
    "_SyncObj__commandsWaitingCommit",
    "_SyncObj__lastResponseTime",
    "_SyncObj__newAppendEntriesTime",
    "_SyncObj__otherNodes",
    "_SyncObj__raftCommitIndex",
    "_SyncObj__raftCurrentTerm",
    "_SyncObj__raftElectionDeadline",
    "_SyncObj__raftLastApplied",
    "_SyncObj__raftLog",
    "_SyncObj__raftMatchIndex",
    "_SyncObj__transferInProgress",
    "_poller",
)
"""The attributes that must appear in `SyncObj.__init__`, because `Consensus` reads or replaces them."""


def check(module: ModuleType) -> None:
    """Raise SelfCheckError unless `module` (`pysyncobj.syncobj`) has the allowed version and all required names."""
    version = getattr(module, "VERSION", None)
    if version != ALLOWED_VERSION:
        raise SelfCheckError(f"pysyncobj {version} is installed; allowed: exactly {ALLOWED_VERSION}")

    missing = _absent(REPLACED_GLOBALS, vars(module))
    missing += _absent(PRIVATE_METHODS, vars(module.SyncObj))
    missing += _absent(PRIVATE_ATTRIBUTES, module.SyncObj.__init__.__code__.co_names)
    if missing:
        raise SelfCheckError(
            f"pysyncobj {version} lacks {', '.join(missing)}; allowed: an unmodified pysyncobj {ALLOWED_VERSION}"
        )


def _absent(names: Iterable[str], present: Iterable[str]) -> list[str]:
    known = frozenset(present)
    return [name for name in names if name not in known]
