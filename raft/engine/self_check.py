"""Verifies that the installed PySyncObj is the version that the engine was tested with.

The engine overrides and reads private names, so another version could silently fall back to library behaviour that
loses data. The check runs at every start. Allow a new version only after the cluster simulation has passed with it.
"""

from collections.abc import Iterable
from types import ModuleType
from typing import Final

from raft.errors import SelfCheckError

ALLOWED_VERSION: Final = "0.3.17"

MODULE_NAMES: Final = ("SyncObj", "createJournal", "monotonicTime", "random", "PIPE_NOTIFIER_ENABLED", "VERSION")
"""The globals of `pysyncobj.syncobj` that the engine replaces or uses."""

OVERRIDDEN_METHODS: Final = (
    "_SyncObj__applyLogEntries",
    "_SyncObj__connectedToAnyone",
    "_SyncObj__getCurrentLogIndex",
    "_SyncObj__onBecomeLeader",
    "_SyncObj__sendAppendEntries",
    "_SyncObj__tryLogCompaction",
    "_applyCommand",
    "_checkCommandsToApply",
)
"""The private PySyncObj methods that this project's subclass, `Kernel`, overrides.

If the library renamed one, the override would be ignored and the library's own code would run unnoticed.
"""

CALLED_METHODS: Final = ("_SyncObj__generateRaftTimeout", "_SyncObj__getEntries", "_SyncObj__setState", "doTick")
"""The PySyncObj methods that the engine calls, or relies on the library to call."""

ASSIGNED_ATTRIBUTES: Final = (
    "_SyncObj__lastResponseTime",
    "_SyncObj__newAppendEntriesTime",
    "_SyncObj__noopIDx",
    "_SyncObj__otherNodes",
    "_SyncObj__raftCommitIndex",
    "_SyncObj__raftCurrentTerm",
    "_SyncObj__raftElectionDeadline",
    "_SyncObj__raftLastApplied",
    "_SyncObj__raftLeader",
    "_SyncObj__raftLog",
    "_SyncObj__raftMatchIndex",
    "_SyncObj__raftState",
    "_SyncObj__serializer",
    "_SyncObj__transferInProgress",
    "_SyncObj__votesCount",
    "_poller",
)
"""The attributes that must appear in `SyncObj.__init__`, because the engine reads or replaces them."""


def check(module: ModuleType) -> None:
    """Raise SelfCheckError unless `module` (`pysyncobj.syncobj`) has the allowed version and all required names."""
    version = getattr(module, "VERSION", None)
    if version != ALLOWED_VERSION:
        raise SelfCheckError(f"pysyncobj {version} is installed; allowed: exactly {ALLOWED_VERSION}")
    missing = _absent(MODULE_NAMES, vars(module))
    if "SyncObj" not in missing:
        methods = vars(module.SyncObj)
        missing += _absent(OVERRIDDEN_METHODS + CALLED_METHODS, methods)
        missing += _absent(ASSIGNED_ATTRIBUTES, methods["__init__"].__code__.co_names)
    if missing:
        raise SelfCheckError(
            f"pysyncobj {version} lacks {', '.join(missing)}; allowed: an unmodified pysyncobj {ALLOWED_VERSION}"
        )


def _absent(names: Iterable[str], present: Iterable[str]) -> list[str]:
    known = frozenset(present)
    return [name for name in names if name not in known]
