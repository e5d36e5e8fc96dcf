"""Delays the result of each Raft entry until the store has committed it, if the Raft log is not on disk (O522).

Results are reported in log order, each exactly once. The proposer fills its next batch while it waits for a result, so
a slow database receives larger entries.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from raft.node import RaftNode
from raft.node.proposals import Applied, Done, Outcome, Unknown
from store.store import Store


@dataclass(slots=True)
class CommitGate:
    """Wraps Raft's `propose` so that results are reported only once they are durable. Runs on the event loop."""

    _raft: RaftNode
    _store: Store
    _held: deque[tuple[int, Outcome, Done]] = field(default_factory=deque)
    """The log index, outcome and callback of each entry that is applied but not durable yet, oldest first."""

    def propose(self, parts: Sequence[bytes], done: Done, encoded_from: object = None) -> int:
        """Propose an entry like `RaftNode.propose`, but call `done` only once the entry is durable."""

        def applied(outcome: Outcome) -> None:
            if isinstance(outcome, Applied):
                self._held.append((index, outcome, done))
            else:
                self.abandon()  # the earlier entries must be reported first
                done(outcome)

        index = self._raft.propose(parts, applied, encoded_from)
        return index

    def report_durable(self) -> None:
        """Report the results of the entries that the store has now written. `RaftRole.durable` calls this."""
        try:
            while self._held and self._held[0][0] <= self._store.durable_index():
                _, outcome, done = self._held.popleft()
                done(outcome)
        except Exception as error:  # noqa: BLE001  a failing callback is fatal, as it is in Raft
            self._raft.fail(error)

    def abandon(self) -> None:
        """Report the outcome of all waiting entries as unknown, because the leadership has ended."""
        while self._held:
            _, _, done = self._held.popleft()
            done(Unknown())
