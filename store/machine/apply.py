"""Applies a log entry to the state by passing each operation to its handler. Pure, except that it reads old blocks.

- The same entries produce the same state and results on every node, regardless of how many are applied at a time.
- A refused operation changes nothing, except that its feature level counts as used.
- An exception leaves the state unusable. The node must stop before that state is written to the backend.
"""

from typing import get_args

from store.entries.entry import Entry
from store.entries.operations import UNRECORDED_LEVEL, Append, CleanStop, Operation
from store.machine import (  # noqa: F401  importing a module registers its handlers
    channel_moves,
    channels,
    clients,
    cluster,
    extension_state,
    limits,
    messages,
    owners,
    progress,
    queue_groups,
    subscriptions,
)
from store.machine.handlers import HANDLERS
from store.machine.ports import BlockReader
from store.machine.state import Channel, Result, State

assert {*HANDLERS, Append} == set(get_args(Operation)), {*HANDLERS, Append} ^ set(get_args(Operation))


def apply_entry(state: State, entry: Entry, index: int, reader: BlockReader) -> list[Result]:
    """Apply the operations of `entry`, which has the log index `index`, and return one result per operation."""
    results: list[Result] = []
    overfull: dict[int, Channel] = {}
    blocks = iter(messages.blocks_to_keep(entry) if entry.blocks else ())
    for operation in entry.operations:
        if type(operation) is Append:
            results.append(messages.append(state, operation, next(blocks), index, overfull, is_own=entry.is_own))
            continue
        if overfull:
            limits.enforce_all(state, overfull, reader)
        if operation.level > UNRECORDED_LEVEL:
            state.use_level(operation.level)
        handler, names = HANDLERS[type(operation)]
        if names:
            given = {"reader": reader, "time_ns": entry.time_ns}
            results.append(handler(state, operation, *[given[name] for name in names]))
        else:
            results.append(handler(state, operation))
    if overfull:
        limits.enforce_all(state, overfull, reader)
    is_clean_stop = bool(entry.operations) and type(entry.operations[-1]) is CleanStop
    cluster.end_entry(state, is_clean_stop=is_clean_stop)
    return results
