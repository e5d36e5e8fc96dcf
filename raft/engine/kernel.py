"""The PySyncObj instance of one node, and the only code that uses the library's private names.

PySyncObj runs the elections, logs proposals, decides what is committed, and applies it to `ReplicatedStore`. It counts
the local node towards every quorum, even if the node has not fsynced an entry or is no longer a member. Two additional
peers correct that. `COUNTERWEIGHT` never responds, and so cancels the library's count of itself. `OWN_JOURNAL` takes
that place while the node is a member, and acknowledges an entry once it is fsynced. For n members, of which k have
acknowledged, the library's rule `1 + k > (n + 2) / 2` then equals Raft's `k > n / 2`.

PySyncObj reads its clock and its random numbers from module globals, which all nodes of a process share. Each call into
the library therefore sets them first.
"""

import math
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Any, Final

from pysyncobj import SyncObj, SyncObjConf, syncobj

from raft.journal.log import Log
from raft.state_machine import StateMachine

from .adapters import COUNTERWEIGHT, OWN_JOURNAL, NullPoller, PeerNode, PortTransport
from .apply_feed import feed
from .machine import ReplicatedStore
from .ports import Clock, EnginePorts, RandomSource, ResultCallback, Role, StockMessage, Timing

_ROLES: Final = (Role.FOLLOWER, Role.CANDIDATE, Role.LEADER)
_ALONE: Final = {OWN_JOURNAL, COUNTERWEIGHT}


def library_field(name: str) -> Any:
    """Return a read-only property for `Consensus` that reads a private field of its kernel, without a Python call."""
    return property(attrgetter(f"_kernel._SyncObj__{name}"))


class Kernel(SyncObj):  # type: ignore[misc]  # pysyncobj has no types
    """The PySyncObj instance of one node. Only `Consensus` uses it."""

    _SyncObj__otherNodes: set[PeerNode]
    _SyncObj__raftCommitIndex: int
    _SyncObj__raftLastApplied: int
    _SyncObj__raftElectionDeadline: float
    _SyncObj__newAppendEntriesTime: float

    def __init__(
        self,
        *,
        me: PeerNode,
        transport: PortTransport,
        log: Log,
        store: StateMachine,
        ports: EnginePorts,
        clock: Clock,
        random: RandomSource,
        timing: Timing,
    ) -> None:
        self._transport = transport
        self._ports = ports
        self._log = log
        self._store = store
        self._clock = clock
        self._hooks = syncobj.monotonicTime, syncobj.random = clock, random
        self._machine = ReplicatedStore(store)
        self.role = Role.FOLLOWER
        self.noop_index: int | None = None
        """The index of the no-op that this node wrote when it last became leader."""
        conf = SyncObjConf(
            autoTick=False,
            journalFile=log,
            raftMinTimeout=timing.election_min_s,
            raftMaxTimeout=timing.election_max_s,
            appendEntriesPeriod=timing.heartbeat_s,
            leaderFallbackTimeout=timing.quorum_silence_s,
            connectionTimeout=math.inf,
            logCompactionMinEntries=math.inf,  # the library's snapshots are pickles, so `RaftNode.trim` trims instead
            logCompactionMinTime=math.inf,
            onStateChanged=self._on_state_changed,
        )
        super().__init__(me, [COUNTERWEIGHT], conf, consumers=[self._machine], transport=transport)
        self._poller = NullPoller()

    def propose(self, parts: Sequence[bytes | memoryview], callback: ResultCallback | None = None) -> None:
        """Call the replicated method, and have PySyncObj log the call now instead of in its next tick.

        The entry is not sent to the followers yet. This method may be called from the callback of another proposal.
        """
        syncobj.monotonicTime, syncobj.random = self._hooks
        assert self.role is Role.LEADER  # a follower would forward the call
        last = self._log[-1]
        self._machine.apply(parts, callback=callback)
        while self._log[-1] is last:  # the library returns early if the process was paused
            self._checkCommandsToApply()

    def receive(self, node: PeerNode, message: StockMessage) -> None:
        syncobj.monotonicTime, syncobj.random = self._hooks
        self._transport.receive(node, message)

    def continue_after(self, index: int) -> None:
        """Record that the store contains all entries up to `index`, after a restart or a snapshot."""
        self._SyncObj__raftLastApplied = index
        self.raise_commit(index)

    def raise_commit(self, index: int) -> None:
        self._SyncObj__raftCommitIndex = max(index, self._SyncObj__raftCommitIndex)

    def set_voters(self, voters: Iterable[PeerNode]) -> None:
        """Set the nodes that count towards quorums from now on. A new one has acknowledged nothing."""
        nodes = {*voters, COUNTERWEIGHT}
        for node in nodes - self._SyncObj__otherNodes:
            self.acknowledged(node, 0, self._clock())
        self._SyncObj__otherNodes = nodes

    def acknowledged(self, node: PeerNode, index: int, now_s: float) -> None:
        """Record that a voter has responded, and that its log is durable and matches this leader's up to `index`.

        The index can decrease if the voter has lost entries, which the library's own handler would ignore. Entries from
        before this leader's no-op commit nothing, and are withheld because the library would rescan them in every tick.
        """
        self._SyncObj__raftMatchIndex[node] = index if index >= (self.noop_index or 0) else 0
        self._SyncObj__lastResponseTime[node] = now_s

    def run_tick(self) -> None:
        """Run one PySyncObj tick, which commits, applies and sends as needed. The store's exceptions propagate."""
        syncobj.monotonicTime, syncobj.random = self._hooks
        if self.role is Role.LEADER:
            self.acknowledged(OWN_JOURNAL, self._log.durable_index, math.inf)
        self.doTick()

    def can_commit(self) -> bool:
        """Return whether this leader has enough new acknowledgements for a tick to commit something."""
        committed = self._SyncObj__raftCommitIndex
        if committed == self._log[-1].index:
            return False
        matches, nodes = self._SyncObj__raftMatchIndex, self._SyncObj__otherNodes
        if nodes == _ALONE:
            return committed < self._log.durable_index
        self.acknowledged(OWN_JOURNAL, self._log.durable_index, math.inf)
        count = 0
        for node in nodes:
            count += matches[node] > committed
        return 2 * count >= len(nodes)

    def set_election_deadline(self, deadline_s: float) -> None:
        self._SyncObj__raftElectionDeadline = deadline_s

    def _on_state_changed(self, old: int, new: int) -> None:
        self.role = _ROLES[new]
        if self.role is Role.LEADER:
            self.noop_index = self._log[-1].index + 1
        self._ports.role_changed(_ROLES[old], self.role)

    # Overrides of PySyncObj methods, by their mangled names.

    def _SyncObj__getEntries(self, first: int, count: int | None = None) -> Iterable[object]:  # noqa: N802
        """Read the log. Only the apply loop requests a counted range of committed entries, and it gets them lazily."""
        if count is not None and first <= self._SyncObj__raftCommitIndex:
            return feed(self._log, first, count, self._store, self._ports, self._clock)
        position = first - self._log.first_index
        return [] if position < 0 else self._log[position : None if count is None else position + count]

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """Send through `raft.consensus.sender`: the library's sender has no flow control, and pickles large entries."""
        self._SyncObj__newAppendEntriesTime = self._clock() + self.conf.appendEntriesPeriod
        self._ports.send_appends()
