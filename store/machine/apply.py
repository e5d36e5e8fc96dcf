"""Applies a log entry to the state by passing each operation to its handler. Pure, except that it reads old blocks.

- The same entries produce the same state and results on every node, regardless of how many are applied at a time.
- A refused operation changes nothing.
- An exception leaves the state unusable. The node must stop before that state is written to the backend.
"""

from typing import assert_never

from store.entries.entry import Entry
from store.entries.operations import (
    AdoptChannel,
    Append,
    BeginLeadership,
    CleanStop,
    CloseClient,
    CloseSubscription,
    ConnectClient,
    CreateChannel,
    DeleteChannel,
    Expire,
    GroupProgress,
    InitCluster,
    OfferChannel,
    Operation,
    Progress,
    ReceiveChannel,
    ReleaseChannel,
    SetLimits,
    Subscribe,
    Unsubscribe,
)
from store.machine import (
    channel_moves,
    channels,
    clients,
    cluster,
    limits,
    messages,
    progress,
    queue_groups,
    subscriptions,
)
from store.machine.ports import BlockReader
from store.machine.state import Result, State


def apply_entry(state: State, entry: Entry, index: int, reader: BlockReader) -> list[Result]:
    """Apply the operations of `entry`, which has the log index `index`, and return one result per operation."""
    results: list[Result] = []
    blocks = iter(entry.blocks)
    for operation in entry.operations:
        if type(operation) is Append:
            results.append(messages.append(state, operation, next(blocks), index, reader, is_own=entry.is_own))
        else:
            results.append(_apply(state, operation, reader, entry.time_ns))
    is_clean_stop = bool(entry.operations) and type(entry.operations[-1]) is CleanStop
    cluster.end_entry(state, is_clean_stop=is_clean_stop)
    return results


def _apply(state: State, operation: Operation, reader: BlockReader, time_ns: int) -> Result:  # noqa: C901, PLR0911, PLR0912
    """Call the handler for `operation`. `time_ns` is the leader's clock when it created the entry."""
    match operation:
        case Progress():
            return progress.advance(state, operation)
        case GroupProgress():
            return queue_groups.advance(state, operation)
        case InitCluster():
            return cluster.init(state, operation)
        case CreateChannel():
            return channels.create(state, operation)
        case SetLimits():
            return limits.replace(state, operation, reader)
        case DeleteChannel():
            return channels.delete(state, operation)
        case ReceiveChannel():
            return channel_moves.receive(state, operation)
        case OfferChannel():
            return channel_moves.offer(state, operation)
        case ReleaseChannel():
            return channel_moves.release(state, operation)
        case AdoptChannel():
            return channel_moves.adopt(state, operation)
        case Expire():
            return limits.expire(state, operation, reader)
        case ConnectClient():
            return clients.connect(state, operation)
        case CloseClient():
            return clients.close(state, operation, time_ns)
        case Subscribe():
            return subscriptions.subscribe(state, operation)
        case CloseSubscription():
            return subscriptions.close(state, operation, time_ns)
        case Unsubscribe():
            return subscriptions.unsubscribe(state, operation)
        case BeginLeadership():
            return cluster.begin_leadership(state, operation)
        case CleanStop() | Append():
            return None  # `apply_entry` handles these, because they depend on their position in the entry
        case _:
            assert_never(operation)
