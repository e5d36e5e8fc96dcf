"""Passes committed entries to the state machine: in order, exactly once, without gaps and without the type byte.

An entry that is out of order or has an unexpected type raises InvariantError before it reaches the state machine,
because stopping the node is safer than corrupting its state.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from raft.engine import CONFIGURATION, NO_OP, REGULAR
from raft.errors import InvariantError
from raft.journal.log import LogEntry
from raft.state_machine import CommittedEntry, StateMachine

APPLICABLE: Final = (REGULAR, NO_OP, CONFIGURATION)
"""The Raft entry types that can be applied.

The placeholder entries that start the log after a snapshot is installed are excluded, because they have no content.
"""

APPLY_SLICE_S: Final = 0.005
"""The time slice for applying entries, in seconds. Messages from other nodes are handled between slices."""


class Applier:
    """Applies committed Raft entries to the state machine, a few milliseconds at a time so as not to block the loop.

    `index` and `term` are always those of the last applied entry.
    """

    def __init__(
        self,
        state_machine: StateMachine,
        clock: Callable[[], float],
        encoded_from: Callable[[int, int], object] = lambda _index, _term: None,
    ) -> None:
        """Create an applier, which passes committed Raft entries to `state_machine`.

        `encoded_from(index, term)` returns the object that this process serialized into that entry when it proposed it,
        or None. It lets the state machine skip decoding such entries.
        """
        self._state_machine = state_machine
        self._encoded_from = encoded_from
        self._clock = clock
        self.index, self.term = state_machine.last_applied()

    def apply(self, entries: Sequence[LogEntry]) -> Sequence[object]:
        """Apply as many of the committed `entries` as time allows, and return one result for each applied entry.

        At least one entry is applied. Applying stops after APPLY_SLICE_S, or when the state machine has too much data
        that is not yet on disk. Exceptions from the state machine propagate.
        """
        index = self.index
        committed: list[CommittedEntry] = []
        for command, entry_index, term in entries:
            index += 1
            if entry_index != index:
                raise InvariantError(f"cannot apply entry {entry_index} after entry {index - 1}: expected {index}")
            kind = command[:1]
            if kind not in APPLICABLE:
                raise InvariantError(f"cannot apply entry {index} of type 0x{kind.hex()}; allowed: 0x00, 0x01, 0x04")
            encoded_from = self._encoded_from(index, term)
            committed.append(CommittedEntry(index, term, memoryview(command)[1:], kind == CONFIGURATION, encoded_from))
        taken = 0
        end_s = self._clock() + APPLY_SLICE_S

        def within_time_slice() -> Iterator[CommittedEntry]:
            nonlocal taken
            for taken, entry in enumerate(committed, 1):  # noqa: B007  `taken` is read after the apply
                yield entry
                if self._clock() >= end_s or self._state_machine.is_full():
                    return

        results = self._state_machine.apply(within_time_slice())
        if len(results) != taken:
            raise InvariantError(
                f"the state machine must return one result per entry, but returned {len(results)} results"
                f" for entries {self.index + 1} to {self.index + taken}"
            )
        self.index, self.term = committed[taken - 1][:2]
        return results

    def restored(self, index: int, term: int) -> None:
        """Record that the state machine was replaced by a snapshot that ends with entry (`index`, `term`)."""
        assert index > self.index
        self.index, self.term = index, term
