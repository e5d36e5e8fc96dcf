"""A subclass of PySyncObj that keeps its elections, commit rule and append handler, and replaces its unsafe code.

Rules:
- Committed entries are passed to `apply` as one ordered list, including no-ops. Nothing is unpickled.
- A leader counts itself towards a commit only for entries that its journal has fsynced. This limit applies only in the
  commit phase of a tick, because the library uses the same method to number new entries.
- An entry is committed only when a quorum of the current configuration has it, whether or not this node is a member.
- An election starts only through `elect`, so that a pre-vote can run first (`raft.consensus.election`).
- The library's command queue, forwarding, log compaction and sender never run.

Accessors are methods rather than properties, because `SyncObj.__init__` reads every attribute while many are unset.
"""

import math
from typing import Final, cast

from pysyncobj import syncobj
from pysyncobj.config import SyncObjConf

from raft.errors import InvariantError
from raft.journal.log import Log, LogEntry
from raft.membership import Member

from .adapters import NullPoller, PeerNode, PortTransport, RefusingSerializer
from .ports import EnginePorts, Role, Timing

APPLY_ENTRIES_MAX: Final = 256
"""The maximum number of entries passed to `apply` in one tick."""

APPLY_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size in bytes at which no more entries are collected for one call of `apply`."""

_APPLY_SLICE: Final = 64
"""The number of entries read from the log at a time while collecting entries for `apply`."""

_ROLES: Final = (Role.FOLLOWER, Role.CANDIDATE, Role.LEADER)


class Kernel(syncobj.SyncObj):  # type: ignore[misc]  # pysyncobj has no types
    """The PySyncObj instance of one node. Only `Consensus` uses it."""

    _SyncObj__otherNodes: set[PeerNode]

    def __init__(
        self,
        *,
        me: PeerNode,
        others: list[PeerNode],
        transport: PortTransport,
        log: Log,
        ports: EnginePorts,
        timing: Timing,
    ) -> None:
        self._ports = ports
        self._log = log
        self._committable: int | None = None  # set during the commit phase of a leader's tick
        self._ticking = False
        self._is_election_permitted = False
        self._is_member = False
        conf = SyncObjConf(
            autoTick=False,
            journalFile=log,
            fullDumpFile=None,
            dynamicMembershipChange=False,
            commandsQueueSize=1,
            raftMinTimeout=timing.election_min_s,
            raftMaxTimeout=timing.election_max_s,
            appendEntriesPeriod=timing.heartbeat_s,
            leaderFallbackTimeout=timing.quorum_silence_s,
            connectionTimeout=math.inf,
            onStateChanged=self._on_state_changed,
        )
        super().__init__(me, others, conf, transport=transport)
        self._poller = NullPoller()
        self._SyncObj__serializer = RefusingSerializer()

    def start_after(self, applied_index: int) -> None:
        """Mark all entries up to `applied_index` as applied, so that they are not applied again after a restart.

        Entry 1 is identical in every log and needs no quorum, so it is committed from the start.
        """
        self._SyncObj__raftLastApplied = applied_index
        self._SyncObj__raftCommitIndex = max(1, applied_index)

    def installed(self, index: int) -> None:
        """Record that the state machine was replaced by a snapshot that ends at `index`."""
        self._SyncObj__raftLastApplied = index
        self._SyncObj__raftCommitIndex = max(index, self.commit_index())

    def raise_commit(self, index: int) -> None:
        """Raise the commit index to at least `index`, which must not be beyond the end of the log."""
        assert index <= self.last_index()
        self._SyncObj__raftCommitIndex = max(index, self.commit_index())

    def set_members(self, others: list[PeerNode], *, is_member: bool) -> None:
        """Set the other voting members, and whether this node is one. New members count towards quorums at once."""
        self._is_member = is_member
        now = syncobj.monotonicTime()
        for node in others:
            if node not in self._SyncObj__otherNodes:
                self._SyncObj__raftMatchIndex[node] = 0
                self._SyncObj__lastResponseTime[node] = now
        self._SyncObj__otherNodes = set(others)

    def set_votes(self, count: int) -> None:
        """Set the number of votes that this candidate has, as recounted against the current configuration."""
        self._SyncObj__votesCount = count

    def set_match(self, node: PeerNode, index: int) -> None:
        """Record that all entries up to `index` are durable on a voting member."""
        self._SyncObj__raftMatchIndex[node] = index

    def match_index(self, node: PeerNode) -> int:
        """Return the highest index that a member has acknowledged during this leadership, or 0."""
        return int(self._SyncObj__raftMatchIndex.get(node, 0))

    def heard(self, node: PeerNode) -> None:
        """Record that a voting member has responded in this term."""
        self._SyncObj__lastResponseTime[node] = syncobj.monotonicTime()

    def elect(self) -> None:
        """Run a tick that starts an election: after a won pre-vote, in a leadership transfer, or as the only member."""
        self._SyncObj__raftElectionDeadline = -math.inf
        self._is_election_permitted = True
        try:
            self.run_tick()
        finally:
            self._is_election_permitted = False

    def postpone_election(self) -> None:
        """Restart the election timeout with a new random duration."""
        timeout = self._SyncObj__generateRaftTimeout()
        self._SyncObj__raftElectionDeadline = syncobj.monotonicTime() + timeout

    def election_deadline_s(self) -> float:
        """Return the clock time at which the election timeout expires."""
        return float(self._SyncObj__raftElectionDeadline)

    def is_taking_over(self) -> bool:
        """Return whether the leader has asked this node to take over leadership."""
        return bool(self._SyncObj__transferInProgress)

    def run_tick(self) -> None:
        """Run one PySyncObj tick, which starts an election, commits, applies and sends as needed."""
        self._ticking = True
        if self.is_leader():
            self._committable = self._committable_index()
            self.raise_commit(self._committable - 1)  # PySyncObj checks entries one by one: skip to the last
        try:
            self.doTick(0.0)
        finally:
            self._ticking, self._committable = False, None

    def propose(self, command: bytes) -> tuple[int, int] | None:
        """Append `command` to the log. Return its index and term, or None if this node is not the leader."""
        if not self.is_leader():
            return None
        index, term = self.last_index() + 1, self.term()
        self._log.add(command, index, term)
        return index, term

    def is_leader(self) -> bool:
        return bool(self._SyncObj__raftState == Role.LEADER)

    def role(self) -> Role:
        return _ROLES[self._SyncObj__raftState]

    def term(self) -> int:
        return int(self._SyncObj__raftCurrentTerm)

    def leader(self) -> Member | None:
        """Return the leader of the current term, if known."""
        leader = self._SyncObj__raftLeader
        return None if leader is None else cast("PeerNode", leader).member

    def last_index(self) -> int:
        """Return the index of the last entry in the log, whether or not it is durable."""
        return self._log[-1].index

    def commit_index(self) -> int:
        """Return the highest index known to be committed."""
        return int(self._SyncObj__raftCommitIndex)

    def applied_index(self) -> int:
        """Return the index of the last entry that `apply` has finished applying."""
        return int(self._SyncObj__raftLastApplied)

    def noop_index(self) -> int | None:
        """Return the index of the no-op that this node wrote when it last became leader."""
        index = self._SyncObj__noopIDx
        return None if index is None else int(index)

    def can_commit(self) -> bool:
        """Return whether this node is the leader and its next tick would advance the commit index."""
        committed = self.commit_index()
        return self.is_leader() and committed < self.last_index() and committed < self._committable_index()

    def next_heartbeat_s(self) -> float:
        """Return the clock time at which the leader must send its next heartbeats."""
        return float(self._SyncObj__newAppendEntriesTime)

    def _on_state_changed(self, old: int, new: int) -> None:
        self._ports.role_changed(_ROLES[old], _ROLES[new])

    # Overrides of PySyncObj methods, by their mangled names.

    def _SyncObj__getCurrentLogIndex(self) -> int:  # noqa: N802
        return self.last_index() if self._committable is None else self._committable

    def _committable_index(self) -> int:
        """Return the highest index that the leader may commit.

        Returns 0 if the last entry that a quorum has is from an earlier term, because a leader must not commit such an
        entry by counting replicas (Raft paper, section 5.4.2).
        """
        index = self._quorum_index()
        entries = self._SyncObj__getEntries(index, 1)
        return index if entries and entries[0].term == self.term() else 0

    def _quorum_index(self) -> int:
        """Return the highest index that is durable on a quorum of the members (Raft paper, section 5.3)."""
        matched = sorted(self._SyncObj__raftMatchIndex[node] for node in self._SyncObj__otherNodes)
        if self._is_member:
            matched.append(min(self.last_index(), self._log.durable_index))
            matched.sort()
        return matched[(len(matched) - 1) // 2] if matched else 0

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802
        return self._is_election_permitted

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        super()._SyncObj__onBecomeLeader()
        if self._ticking:  # the only member: the rest of this tick would commit the no-op before its fsync
            self._committable = 0

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        self._committable = None  # the commit phase is over, and `apply` may propose
        applied, committed = self.applied_index(), self.commit_index()
        if committed > applied and self._ports.may_apply():
            self._SyncObj__raftLastApplied = self._ports.apply(self._entries_to_apply(applied + 1, committed))
        return False

    def _entries_to_apply(self, first: int, last: int) -> list[LogEntry]:
        """Return at least one entry from index `first` up to `last`, within the limits on count and size."""
        last = min(last, first + APPLY_ENTRIES_MAX - 1)
        entries: list[LogEntry] = []
        size = 0
        while first <= last and size < APPLY_BYTES_MAX:
            chunk = self._SyncObj__getEntries(first, min(_APPLY_SLICE, last - first + 1))
            if not chunk or chunk[0].index != first:
                raise InvariantError(f"committed entry {first} is not in the log, which begins at {self._log[0].index}")
            entries += chunk
            size += sum(len(entry.command) for entry in chunk)
            first += len(chunk)
        return entries

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        self._SyncObj__newAppendEntriesTime = syncobj.monotonicTime() + self.conf.appendEntriesPeriod
        self._ports.send_appends()

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Do nothing. `RaftNode.trim` trims the journal once the state machine has made the entries durable."""

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        """Do nothing. Proposals are appended to the log directly, so the library's command queue is always empty."""

    def _applyCommand(self, *_args: object) -> None:  # noqa: N802
        raise InvariantError("a command reached PySyncObj's command queue, which is disabled")
