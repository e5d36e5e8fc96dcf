"""Supplies PySyncObj's apply loop with committed entries, one time slice at a time.

By itself, the library applies all committed entries in one call, which would block the event loop during a long replay.
"""

from collections.abc import Iterator
from typing import Final

from raft.errors import InvariantError
from raft.journal.log import Log, LogEntry
from raft.state_machine import CommittedEntry, StateMachine

from .codec import CommittedCommand
from .commands import CONFIGURATION, NO_OP, REGULAR
from .ports import Clock, EnginePorts

APPLY_SLICE_S: Final = 0.005
"""The time slice for applying entries, in seconds. Messages from other nodes are handled between slices."""

APPLY_ENTRIES_MAX: Final = 256
"""The maximum number of entries that one tick applies."""


def feed(
    log: Log, first: int, count: int, store: StateMachine, ports: EnginePorts, clock: Clock
) -> Iterator[tuple[CommittedCommand | bytes, int, int]]:
    """Yield up to `count` entries from index `first`, until the time slice ends or the store cannot accept more.

    PySyncObj applies each entry before it requests the next. It skips no-ops and configurations, so they are passed to
    the store from here: the store must record their index, and a snapshot must contain the configuration.

    Raises InvariantError for a missing entry or an unexpected type, such as a placeholder or a type that PySyncObj
    would unpickle, because stopping the node is safer than corrupting its state.
    """
    applied: list[LogEntry] = []
    end_s = clock() + APPLY_SLICE_S
    for index in range(first, first + min(count, APPLY_ENTRIES_MAX)):
        if not ports.may_apply() or (applied and clock() >= end_s):
            break
        position = index - log.first_index
        if position < 0:
            raise InvariantError(f"committed entry {index} is not in the log, which begins at {log.first_index}")
        command, _, term = entry = log[position]
        kind, data = command[:1], memoryview(command)[1:]
        if kind == REGULAR:
            encoded_from = ports.encoded_from(index, term)
            yield CommittedCommand(CommittedEntry(index, term, data, False, encoded_from)), index, term
        elif kind in (NO_OP, CONFIGURATION):
            store.apply((CommittedEntry(index, term, data, kind == CONFIGURATION),))
            yield entry
        else:
            raise InvariantError(f"cannot apply entry {index} of type 0x{kind.hex()}; allowed: 0x00, 0x01, 0x04")
        applied.append(entry)
    if applied:
        ports.applied(applied)
