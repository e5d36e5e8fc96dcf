"""Records the owners of channels that a cluster group learns of without taking part in a move. Pure."""

from typing import Final

from store.entries.operations import ConfirmRestore, RecordOwner
from store.machine.handlers import applies
from store.machine.state import Refusal, Result, State

ASSIGNMENT_STEP: Final = 1000
"""An operator's assignment raises a channel's epoch to the next multiple of this number.

It therefore outranks moves that only an unreachable cluster group knows of. Two epochs between the same multiples are
connected by moves alone, which carry all messages along.
"""


def assigned_epoch(highest: int) -> int:
    """Return the epoch for the assignment of a channel whose highest known epoch is `highest`."""
    return (highest // ASSIGNMENT_STEP + 1) * ASSIGNMENT_STEP


@applies(RecordOwner)
def record(state: State, operation: RecordOwner) -> Result:
    """Record a channel's owner, unless a higher epoch is recorded or the channel is being moved here."""
    name, known = operation.name, state.epoch_of(operation.name)
    if operation.epoch < max(known, 1):
        return Refusal(f'channel "{name}" has ownership epoch {known}, which outranks {operation.epoch}')
    if name in state.arriving:
        return Refusal(f'channel "{name}" is being moved here from group "{state.arriving[name]}"')
    if operation.home == operation.group:
        state.stale.pop(name, None)
    elif (channel := state.channels.get(name)) is not None:
        is_moved = known < operation.epoch < assigned_epoch(known)
        is_served = state.homes.get(name, operation.group) == operation.group
        is_written = is_served and channel.last_timestamp_ns > state.restored_ns
        state.stale[name] = state.stale.get(name, False) or not is_moved or is_written
    state.offered.pop(name, None)
    state.set_owner(name, operation.home, operation.epoch)
    return None


@applies(ConfirmRestore)
def confirm_restore(state: State, _operation: ConfirmRestore) -> Result:
    state.is_restored = False
    state.changes.is_cluster_changed = True
    return None


def mark_restored(state: State) -> None:
    """Record that `state` comes from a backup, so that channels may have moved without its knowledge."""
    state.is_restored = True
    state.restored_ns = max((channel.last_timestamp_ns for channel in state.channels.values()), default=0)
