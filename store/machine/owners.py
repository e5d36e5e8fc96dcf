"""Records the owners of channels that a cluster group learns of without taking part in a move. Pure.

A channel's owner, or *home*, is the cluster group that serves it. Its *ownership epoch* rises with each change of
owner. A stored channel that turns out to have another owner is *stale*, and is not served.

Owners and ownership epochs are stored in the *cluster-wide record*, a single value whose size the backend may limit.
"""

from typing import Final

from store.entries.operations import ConfirmRestore, RecordOwner
from store.machine.handlers import applies
from store.machine.state import Refusal, Result, State

ASSIGNMENT_STEP: Final = 1000
"""When an operator assigns a channel to a cluster group, its epoch rises to the next multiple of this number.

The assignment thus outranks moves that only an unreachable cluster group knows of. If no multiple lies between two
epochs, the channel changed owners only through moves, so no messages were left behind.
"""


ENTRY_OVERHEAD_BYTES: Final = 12
"""Upper bound on the bytes that storing one channel's owner or epoch takes, in addition to the names."""

AMPLE_BYTES: Final = 1 << 20
"""If the cluster-wide record may be this large, it is assumed to have room. Only a MySQL BLOB column allows less."""

RESERVED_BYTES: Final = 8192
"""Bytes of the cluster-wide record that are kept free for its other fields and for moves that are under way."""


def size_refusal(state: State, name: str, max_bytes: int) -> str:
    """Return an error text if the cluster-wide record, limited to `max_bytes`, cannot fit channel `name`, else ""."""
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
    """Return the epoch of an operator's assignment, given the `highest` epoch that the channel is known to have."""
    return (highest // ASSIGNMENT_STEP + 1) * ASSIGNMENT_STEP


@applies(RecordOwner)
def record(state: State, operation: RecordOwner) -> Result:
    """Record a channel's owner. Refuse if a higher epoch is stored, or the channel is still being moved here."""
    name = operation.name
    known = state.epoch_of(name)
    if operation.epoch < max(known, 1):
        return Refusal(f'channel "{name}" has ownership epoch {known}, which outranks {operation.epoch}')
    if name in state.arriving and not operation.ends_move:
        return Refusal(f'channel "{name}" is being moved here from group "{state.arriving[name]}"')

    if operation.home == operation.group:  # this cluster group is the owner
        state.stale.pop(name, None)
    elif (channel := state.channels.get(name)) is not None:
        # The copy here becomes stale. It may have acknowledged messages that the owner lacks, unless the channel has
        # changed owners only through moves, and has received no message here since the restore.
        is_only_moved = known < operation.epoch < assigned_epoch(known)
        was_served_here = state.homes.get(name, operation.group) == operation.group
        has_new_messages = was_served_here and channel.last_timestamp_ns > state.restored_ns
        state.stale[name] = state.stale.get(name, False) or not is_only_moved or has_new_messages

    state.offered.pop(name, None)
    state.arriving.pop(name, None)
    state.set_owner(name, operation.home, operation.epoch)
    return None


@applies(ConfirmRestore)
def confirm_restore(state: State, operation: ConfirmRestore) -> Result:
    """Record that the recovery from a backup has ended, and withdraw all offers to move a channel."""
    state.offered.clear()  # a recipient's copy may have other messages under the sequences that are assigned next
    state.is_restored = False
    state.reopened_ns = operation.time_ns
    state.changes.is_cluster_changed = True
    return None


def mark_restored(state: State) -> None:
    """Record that `state` was restored from a backup, and may therefore lack later subscriptions and channel moves."""
    state.is_restored = True
    state.restored_clients = state.next_client_number
    state.restored_ns = max((channel.last_timestamp_ns for channel in state.channels.values()), default=0)
