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


ENTRY_OVERHEAD_BYTES: Final = 12
"""Upper bound on the bytes that a stored map entry takes in addition to its strings."""

AMPLE_BYTES: Final = 1 << 20
"""The size limit from which the cluster-wide record is not measured. Only a MySQL BLOB column is smaller."""

RESERVED_BYTES: Final = 8192
"""Bytes of the cluster-wide record that are kept free for its other fields and for moves that are under way."""


def size_refusal(state: State, name: str, max_bytes: int) -> str:
    """Return why a cluster-wide record of `max_bytes` has no room for an owner of `name`, or "" if it has."""
    if name in state.homes or max_bytes >= AMPLE_BYTES:
        return ""
    # A name is counted twice, because a later move adds its epoch without this check.
    entries = (*state.homes.items(), *state.offered.items(), *state.arriving.items(), (name, ""))
    size = sum(2 * (len(channel.encode()) + ENTRY_OVERHEAD_BYTES) + len(home) for channel, home in entries)
    if size + RESERVED_BYTES <= max_bytes:
        return ""
    return (
        f"the SQL column ServerInfo.proto holds {max_bytes} bytes, too few for the owners of {len(entries)} moved "
        "channels: run `ALTER TABLE ServerInfo MODIFY proto LONGBLOB` for each node, and restart it"
    )


def assigned_epoch(highest: int) -> int:
    return (highest // ASSIGNMENT_STEP + 1) * ASSIGNMENT_STEP


@applies(RecordOwner)
def record(state: State, operation: RecordOwner) -> Result:
    """Record a channel's owner, unless a higher epoch is recorded or a move here may still finish."""
    name, known = operation.name, state.epoch_of(operation.name)
    if operation.epoch < max(known, 1):
        return Refusal(f'channel "{name}" has ownership epoch {known}, which outranks {operation.epoch}')
    if name in state.arriving and not operation.ends_move:
        return Refusal(f'channel "{name}" is being moved here from group "{state.arriving[name]}"')
    if operation.home == operation.group:
        state.stale.pop(name, None)
    elif (channel := state.channels.get(name)) is not None:
        is_moved = known < operation.epoch < assigned_epoch(known)
        is_served = state.homes.get(name, operation.group) == operation.group
        is_written = is_served and channel.last_timestamp_ns > state.restored_ns
        state.stale[name] = state.stale.get(name, False) or not is_moved or is_written
    state.offered.pop(name, None)
    state.arriving.pop(name, None)
    state.set_owner(name, operation.home, operation.epoch)
    return None


@applies(ConfirmRestore)
def confirm_restore(state: State, operation: ConfirmRestore) -> Result:
    state.offered.clear()  # a recipient's copy may have other messages under the sequences that are assigned next
    state.is_restored, state.reopened_ns = False, operation.time_ns
    state.changes.is_cluster_changed = True
    return None


def mark_restored(state: State) -> None:
    """Record that `state` comes from a backup, so that it may lack subscriptions and channel moves."""
    state.is_restored, state.restored_clients = True, state.next_client_number
    state.restored_ns = max((channel.last_timestamp_ns for channel in state.channels.values()), default=0)
