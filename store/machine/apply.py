"""Applies a log entry to the state by passing each operation to its handler. Pure, except that it reads old blocks.

- The same entries produce the same state and results on every node, regardless of how many are applied at a time.
- A refused operation changes nothing, except that its feature level counts as used.
- An exception leaves the state unusable. The node must stop before that state is written to the backend.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import get_args

from store.entries import old_forms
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
    moved_durables,
    owners,
    queue_groups,
    subscriptions,
)
from store.machine.handlers import HANDLERS
from store.machine.reading import LengthReader
from store.machine.state import Result, State

assert {*HANDLERS, Append} == set(get_args(Operation)), {*HANDLERS, Append} ^ set(get_args(Operation))
# An operation in an old form has the same handler as its current form.
HANDLERS.update({form: HANDLERS[kind] for form, kind in old_forms.MEANINGS.items()})


def apply_entry(state: State, entry: Entry, index: int, reader: LengthReader) -> list[Result]:
    """Apply the operations of `entry`, which has the log index `index`, and return one result per operation."""
    results: list[Result] = []
    offset = 0
    kind: type[Operation]
    for kind, run in groupby(entry.operations, type):
        if kind is Append:
            # Consecutive publishes are applied in one call. `offset` is where the next block begins in `entry.blocks`.
            offset = messages.append(state, entry, run, offset, index, reader, results)  # type: ignore[arg-type]
            continue

        if kind.level > UNRECORDED_LEVEL:
            state.use_level(kind.level)
        handler, parameter_names = HANDLERS[kind]
        arguments: Sequence[LengthReader | int] = ()
        if parameter_names:
            arguments = [reader if name == "reader" else entry.time_ns for name in parameter_names]
        for operation in run:
            results.append(handler(state, operation, *arguments))  # noqa: PERF401  a comprehension is a call

    # The state has every delivery and ack only from an entry that ends with a CleanStop until the next entry.
    is_clean_stop = bool(entry.operations) and type(entry.operations[-1]) is CleanStop
    if is_clean_stop or state.progress_is_exact:
        cluster.end_entry(state, is_clean_stop=is_clean_stop)
    return results
