"""Elects the leader, and logs, commits and applies entries, with PySyncObj. No other module uses its private names.

PySyncObj holds the role, the term and the commit index, while the log belongs to the journal. All calls must be made on
one thread. An election starts only through `elect`, so that a pre-vote can run first (`raft.consensus.election`).

PySyncObj counts the local node towards every quorum, even if the node has not fsynced an entry or is no longer a
member. Two additional peers correct that. `COUNTERWEIGHT` never responds, and so cancels the library's count of itself.
`OWN_JOURNAL` takes that place while the node is a member, and acknowledges an entry once it is fsynced. For n members,
of which k have acknowledged, the library's rule `1 + k > (n + 2) / 2` then equals Raft's `k > n / 2`.

PySyncObj reads its clock from a module global, which all nodes of a process share. Each call into the library therefore
sets it first. internals/design/libraries.md lists everything that is replaced or overridden.
"""

import logging
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Any, Final, Self, cast
from zlib import crc32

from raft.errors import InvariantError
from raft.journal.log import Log, LogEntry
from raft.journal.unloaded import UNLOADED, load
from raft.membership import Configuration, Member
from raft.messages import AppendEntries, AppendResponse, TimeoutNow, VoteRequest, VoteResponse
from raft.state_machine import CommittedEntry, StateMachine

from . import codec
from .codec import CONFIGURATION, NO_OP, REGULAR, CommittedCommand
from .library import FAIL_REASON, Node, SyncObj, SyncObjConf, Transport, syncobj
from .machine import ReplicatedStore
from .ports import Clock, ConsensusPorts, RandomSource, ResultCallback, Role, Timing
from .self_check import check

type LibraryMessage = dict[str, Any]
"""A PySyncObj message. Its `type` is request_vote, response_vote, append_entries, next_node_idx or timeout_now."""

SUCCESS: Final[int] = FAIL_REASON.SUCCESS
"""The second argument of a proposal's callback if the proposal was committed and applied."""

NO_TERM: Final = -1
"""A fake last log term, lower than any real one, for making PySyncObj adopt a new term without voting.

A vote request that carries it is refused, but still advances the receiver's term.
"""

APPLY_SLICE_S: Final = 0.005
"""The time slice for applying entries, in seconds. Messages from other nodes are handled between slices."""

APPLY_ENTRIES_MAX: Final = 256
"""The maximum number of entries that one tick applies."""


class PeerNode(Node, int):  # type: ignore[misc]  # pysyncobj has no types
    """A peer as PySyncObj sees it. Its hash is deterministic, so sets have the same order in every process.

    The class derives from `int` only to store that hash: the library looks peers up many times in each tick, and a
    `__hash__` method written in Python would run for every lookup.
    """

    __hash__ = int.__hash__

    def __new__(cls, key: str, _member: Member | None = None) -> Self:
        return int.__new__(cls, crc32(key.encode()) or 1)  # a peer must not be false

    def __init__(self, key: str, member: Member | None = None) -> None:
        super().__init__(key)
        self.member = member
        """The cluster member, or None for `OWN_JOURNAL` and `COUNTERWEIGHT`."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PeerNode) and bool(self._id == other._id)

    def __ne__(self, other: object) -> bool:
        return self is not other and not self == other


class PeerNodes(dict[Member, PeerNode]):
    """The `PeerNode` of each member, which is created on first use."""

    def __missing__(self, member: Member) -> PeerNode:
        node = self[member] = PeerNode(member.key, member)
        return node


OWN_JOURNAL: Final = PeerNode("own journal")
"""The peer that represents this node in quorums. It acknowledges only what is fsynced."""

COUNTERWEIGHT: Final = PeerNode("counterweight")
"""A peer that never responds, which cancels PySyncObj's unconditional count of the local node."""

_ROLES: Final = (Role.FOLLOWER, Role.CANDIDATE, Role.LEADER)
_ALONE: Final = {OWN_JOURNAL, COUNTERWEIGHT}


def library_field(name: str) -> Any:
    """Return a property for the private field `name` of `SyncObj`. It uses `attrgetter`, which is fast."""
    return property(attrgetter(f"_SyncObj__{name}"))


class Consensus(SyncObj):  # type: ignore[misc]  # pysyncobj has no types
    """The PySyncObj instance of one node. It translates between this package's messages and the library's.

    `clock` returns monotonic seconds, and `random` chooses election timeouts. A simulation can replace both. The
    constructor raises SelfCheckError if the installed PySyncObj is not the tested version.
    """

    term: int = library_field("raftCurrentTerm")
    commit_index: int = library_field("raftCommitIndex")
    applied_index: int = library_field("raftLastApplied")
    """The index of the last applied entry. It advances after the callback of that entry's proposal."""
    election_deadline_s: float = library_field("raftElectionDeadline")
    next_heartbeat_s: float = library_field("newAppendEntriesTime")
    """The clock time after which the leader's next tick sends heartbeats."""
    is_taking_over: bool = library_field("transferInProgress")

    _SyncObj__raftLog = property(attrgetter("_log"), lambda _self, _journal: None)  # ignores the library's own journal
    _SyncObj__otherNodes: set[PeerNode]
    _SyncObj__newAppendEntriesTime = 0.0  # the library's constructor reads every property before it sets this field

    def __init__(
        self,
        *,
        me: Member,
        log: Log,
        store: StateMachine,
        ports: ConsensusPorts,
        clock: Clock,
        random: RandomSource,
        timing: Timing,
    ) -> None:
        check(syncobj)
        self._me = me
        self._log = log
        self._store = store
        self._machine = ReplicatedStore(store)
        self._timing = timing
        self._clock = clock
        self._random = random
        self._ports = ports
        self._nodes = PeerNodes()

        self.role = Role.FOLLOWER
        self.is_leader = False
        """Whether this node has the leader role. It may serve only after it has applied its term's no-op entry."""
        self.noop_index: int | None = None
        """The index of the no-op that this node logged when it last became leader.

        Once it is applied, all entries committed in earlier terms are too.
        """
        self.awaits_read = False
        """Whether applying is paused until the store has read what the next entry needs."""

        # PySyncObj's messages lack these fields, so they are kept here until `translate_and_send` adds them.
        self._round = 0
        self._history = b""
        self._is_forced = False

        self._transport = PortTransport(self)
        syncobj.monotonicTime = clock
        syncobj.pickle = codec
        # PySyncObj logs a critical error when an append repeats applied entries, although nothing is truncated.
        logging.getLogger(syncobj.__name__).disabled = True
        conf = SyncObjConf(
            autoTick=False,
            raftMinTimeout=timing.election_min_s,
            raftMaxTimeout=timing.election_max_s,
            appendEntriesPeriod=timing.heartbeat_s,
            leaderFallbackTimeout=timing.quorum_silence_s,
            connectionTimeout=math.inf,
            logCompactionMinEntries=math.inf,  # the library's snapshots are pickles, so `RaftNode.trim` trims instead
            logCompactionMinTime=math.inf,
            onStateChanged=self._on_state_changed,
        )
        super().__init__(self._nodes[me], [COUNTERWEIGHT], conf, consumers=[self._machine], transport=self._transport)
        self._poller = NullPoller()
        self.continue_after(store.last_applied()[0])

    @property
    def leader(self) -> Member | None:
        leader = self._getLeader()  # part of PySyncObj's documented interface
        return None if leader is None else cast("PeerNode", leader).member

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log, whether or not it is durable."""
        return self._log[-1].index

    def is_paused(self) -> bool:
        """Return whether the store cannot apply the next entry now."""
        return self.awaits_read or not self._ports.may_apply()

    @property
    def has_committed_unapplied(self) -> bool:
        """Whether there are committed entries that the store can apply now."""
        return self.commit_index > self.applied_index and not self.awaits_read and self._ports.may_apply()

    def can_commit(self) -> bool:
        """Return whether this leader has enough new acknowledgements for a tick to commit something."""
        committed: int = self._SyncObj__raftCommitIndex
        if committed == self._log[-1].index:
            return False

        nodes = self._SyncObj__otherNodes
        durable = self._log.durable_index
        if nodes == _ALONE:
            # A leader commits entries of earlier terms only along with one of its own (Raft paper, section 5.4.2).
            is_noop_durable = durable >= (self.noop_index or 0)
            return durable > committed and is_noop_durable

        self._set_match(OWN_JOURNAL, durable, math.inf)
        match_indexes = self._SyncObj__raftMatchIndex
        members_ahead = 0
        for node in nodes:
            if match_indexes[node] > committed:
                members_ahead += 1
        # `nodes` includes COUNTERWEIGHT, so half of them are more than half of the members.
        return 2 * members_ahead >= len(nodes)

    # From a proposal to its callback.

    def propose(self, parts: Sequence[bytes | memoryview], callback: ResultCallback | None = None) -> None:
        """Append an entry made of `parts` to the leader's log at once. `callback` gets the result of applying it.

        The entry is not sent to the followers yet. This method may be called from the callback of another proposal.
        """
        assert self.is_leader
        self._machine.apply(parts, callback=callback)  # `@replicated` redirects this to `_applyCommand`

    def _applyCommand(self, parts: Sequence[bytes | memoryview], callback: ResultCallback | None, _: int) -> None:  # noqa: N802
        """Log a call of the replicated method at once. PySyncObj would queue it for its own thread's next tick."""
        index = self._log[-1].index + 1
        term = self._SyncObj__raftCurrentTerm
        self._log.add(b"".join((REGULAR, *parts)), index, term)
        if callback is not None:
            self._SyncObj__commandsWaitingCommit[index].append((term, callback))

    def tick(self) -> None:
        """Commit, apply and send whatever is due, but start no election. The store's exceptions propagate.

        PySyncObj applies each committed entry to the store, and passes the result to the callback of its proposal.
        """
        syncobj.monotonicTime = self._clock
        if self.is_leader:
            self._set_match(OWN_JOURNAL, self._log.durable_index, math.inf)  # this peer never times out
        self.doTick()  # it reads the entries to apply from `_entries_to_apply`

    def _entries_to_apply(self, first: int, count: int) -> Iterator[tuple[CommittedCommand | bytes, int, int]]:
        """Yield up to `count` entries from index `first`, until the time slice ends or the store cannot accept more.

        By itself, PySyncObj would apply all committed entries in one call, and block the event loop in a long replay.
        It applies each entry before it requests the next. It skips no-ops and configurations, so they are passed to the
        store from here: the store must record their index, and a snapshot must contain the configuration.

        Raises InvariantError for a missing entry or an unexpected type, such as a placeholder or a type that PySyncObj
        would unpickle, because stopping the node is safer than corrupting its state.
        """
        log = self._log
        applied: list[LogEntry] = []
        end_s = self._clock() + APPLY_SLICE_S
        for index in range(first, first + min(count, APPLY_ENTRIES_MAX)):
            if not self._ports.may_apply() or (applied and self._clock() >= end_s):
                break

            position = index - log.first_index
            if position < 0:
                raise InvariantError(f"committed entry {index} is not in the log, which begins at {log.first_index}")
            entry = log[position]
            if entry.command == UNLOADED:
                entry = load(entry)
            command, _, term = entry
            kind = command[:1]
            data = memoryview(command)[1:]

            if kind == REGULAR:
                committed = CommittedEntry(index, term, data, False, self._ports.encoded_from(index, term))
                if self.awaits_read or not self._store.is_ready_for(committed, self._resume):
                    self.awaits_read = True
                    break
                yield CommittedCommand(committed), index, term
            elif kind in (NO_OP, CONFIGURATION):
                self._store.apply((CommittedEntry(index, term, data, kind == CONFIGURATION),))
                yield entry
            else:
                raise InvariantError(f"cannot apply entry {index} of type 0x{kind.hex()}; allowed: 0x00, 0x01, 0x04")
            applied.append(entry)

        if applied:
            self._ports.on_applied(applied)

    def _resume(self) -> None:
        self.awaits_read = False
        self._ports.on_store_ready()

    # Elections.

    def elect(self, history: bytes = b"") -> None:
        """Start an election now: after a won pre-vote, in a leadership transfer, or as the only member.

        The vote requests carry `history`.
        """
        self._history = history
        self._is_forced = self.is_taking_over  # PySyncObj clears the flag before it requests votes

        # PySyncObj starts an election in a tick that finds the deadline expired and a peer connected.
        self._set_election_deadline(-math.inf)
        self._transport.allow_election(is_allowed=True)
        self.tick()
        self._transport.allow_election(is_allowed=False)
        self._is_forced = False

        # The own vote may count before its fsync, because the vote requests and every commit wait for that fsync.
        self._receive(OWN_JOURNAL, {"type": "response_vote", "term": self.term})

    def postpone_election(self, earliest_s: float | None = None) -> None:
        """Restart the election timeout with a new random duration, whose minimum ends at `earliest_s` if given."""
        shortest = self.conf.raftMinTimeout
        longest = self.conf.raftMaxTimeout
        if earliest_s is None:
            earliest_s = self._clock() + shortest
        self._set_election_deadline(earliest_s + (longest - shortest) * self._random.random())

    def stretch_timeouts(self, factor: float) -> None:
        """Make further election timeouts `factor` times as long as the configured ones."""
        self.conf.raftMinTimeout = factor * self._timing.election_min_s
        self.conf.raftMaxTimeout = factor * self._timing.election_max_s

    def _set_election_deadline(self, deadline_s: float) -> None:
        self._SyncObj__raftElectionDeadline = deadline_s

    # Messages from other members. `Replica` filters them first.

    def append(self, leader: Member, message: AppendEntries) -> None:
        """Handle a leader's entries or heartbeat, and send a response that identifies the message by its `round`."""
        self._round = message.round
        self._receive(
            self._nodes[leader],
            {
                "type": "append_entries",
                "term": message.term,
                "commit_index": message.commit_index,
                "entries": message.entries,
                "prevLogIdx": message.previous_index,
                "prevLogTerm": message.previous_term,
            },
        )

    def heartbeat(self, leader: Member, term: int) -> None:
        """Record that the leader of `term` is alive, without changing the log or sending a response."""
        self._receive(self._nodes[leader], {"type": "append_entries", "term": term, "commit_index": 0})

    def vote_request(self, candidate: Member, message: VoteRequest) -> None:
        """Handle a candidate's vote request, and send a response if the vote is granted."""
        self._receive(
            self._nodes[candidate],
            {
                "type": "request_vote",
                "term": message.term,
                "last_log_index": message.last_index,
                "last_log_term": message.last_term,
            },
        )

    def vote_response(self, voter: Member, message: VoteResponse) -> None:
        """Count a vote for this candidate. The caller must filter out repeated votes, and those of non-members."""
        self._receive(self._nodes[voter], {"type": "response_vote", "term": message.term})

    def timeout_now(self, leader: Member, message: TimeoutNow) -> None:
        """Handle the leader's request to take over, which makes an election due immediately."""
        self._receive(self._nodes[leader], {"type": "timeout_now", "term": message.term})

    def term_seen(self, member: Member, term: int) -> None:
        """Move to the later `term` as a follower, without voting for any node."""
        request: LibraryMessage = {"type": "request_vote", "term": term, "last_log_index": 0, "last_log_term": NO_TERM}
        self._receive(self._nodes[member], request)

    # Updates from membership changes, replication and snapshots.

    def set_configuration(self, configuration: Configuration | None) -> None:
        """Set the members that count towards quorums from now on. A new member starts with a match index of 0."""
        members = () if configuration is None else configuration.members
        nodes = {OWN_JOURNAL if member == self._me else self._nodes[member] for member in members}
        nodes.add(COUNTERWEIGHT)
        for node in nodes - self._SyncObj__otherNodes:
            self._set_match(node, 0, self._clock())
        self._SyncObj__otherNodes = nodes

    def acknowledged(self, member: Member, index: int) -> None:
        """Record that a voting member has responded in this term, and that its log is durable up to `index`."""
        self._set_match(self._nodes[member], index, self._clock())

    def _set_match(self, node: PeerNode, index: int, now_s: float) -> None:
        """Record that a voter has responded, and that its log is durable and matches this leader's up to `index`.

        Unlike PySyncObj's own handler, this lets the index decrease if the voter has lost entries. An index before this
        leader's no-op is stored as 0: it can commit nothing, and would make PySyncObj rescan the log in every tick.
        """
        self._SyncObj__raftMatchIndex[node] = index if index >= (self.noop_index or 0) else 0
        self._SyncObj__lastResponseTime[node] = now_s

    def raise_commit(self, index: int) -> None:
        """Raise the commit index to at least `index`, which must not be beyond the end of the log."""
        assert index <= self._log[-1].index
        self._SyncObj__raftCommitIndex = max(index, self.commit_index)

    def continue_after(self, index: int) -> None:
        """Record that the store contains all entries up to `index`, after a restart or a snapshot."""
        self._SyncObj__raftLastApplied = index
        self._SyncObj__raftCommitIndex = max(index, self.commit_index)

    # Calls to and from PySyncObj. The mangled names override its private methods.

    def _receive(self, node: PeerNode, message: LibraryMessage) -> None:
        syncobj.monotonicTime = self._clock
        self._transport.receive(node, message)

    def _on_state_changed(self, old: int, new: int) -> None:
        self.role = _ROLES[new]
        self.is_leader = self.role is Role.LEADER
        if self.is_leader:
            self.noop_index = self._log[-1].index + 1
        self._ports.on_role_changed(_ROLES[old], self.role)

    def _SyncObj__generateRaftTimeout(self) -> float:  # noqa: N802
        """Draw an election timeout from this node's random source, which a simulation seeds."""
        shortest: float = self.conf.raftMinTimeout
        longest: float = self.conf.raftMaxTimeout
        return shortest + (longest - shortest) * self._random.random()

    def _SyncObj__getEntries(self, first: int, count: int | None = None) -> Iterable[object]:  # noqa: N802
        """Return log entries from index `first` to PySyncObj. Entries to apply are limited to one time slice."""
        # PySyncObj requests a bounded range of committed entries only in order to apply them.
        if count is not None and first <= self._SyncObj__raftCommitIndex:
            return self._entries_to_apply(first, count)

        position = first - self._log.first_index
        if position < 0:
            return []
        end = None if count is None else position + count
        return self._log[position:end]

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """Replace PySyncObj's sender, which lacks flow control and pickles large entries, with `LogSender`."""
        self._SyncObj__newAppendEntriesTime = self._ports.on_heartbeat_due()

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        """Save time in each tick: `_applyCommand` leaves the queue of calls empty."""

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Save time in each tick: the configuration never makes a snapshot due."""

    def translate_and_send(self, member: Member, message: LibraryMessage) -> None:
        """Convert a message that PySyncObj sends to this package's type, and send it to `member`."""
        match message["type"]:
            case "next_node_idx":
                index = message["next_node_idx"]
                is_rejection = message["reset"]
                if is_rejection:  # committed entries always match the leader's log (Raft paper, section 5.4)
                    index = min(index, max(self.commit_index, self.applied_index) + 1)
                response = AppendResponse(self.term, index, self._round, message["success"], is_rejection)
                self._ports.send(member, response)
            case "request_vote":
                last = message["last_log_index"], message["last_log_term"]
                self._ports.send(member, VoteRequest(message["term"], *last, self._is_forced, self._history))
            case "response_vote":
                self._ports.send(member, VoteResponse(message["term"]))
            case _:
                raise InvariantError(
                    f"PySyncObj sent an unexpected {message['type']} message; allowed: votes and append responses"
                )


class PortTransport(Transport):  # type: ignore[misc]  # pysyncobj has no types
    """A PySyncObj transport that passes outgoing messages to `Consensus`. It manages no connections."""

    ready = True
    receive: Callable[[PeerNode, LibraryMessage], None]
    """PySyncObj's handler for incoming messages."""

    def __init__(self, consensus: Consensus) -> None:
        super().__init__(None, None, None)
        self._consensus = consensus

    def send(self, node: PeerNode, message: LibraryMessage) -> bool:
        """Send `message`, unless `node` is `OWN_JOURNAL` or `COUNTERWEIGHT`. Return True, even if it may be lost."""
        if node.member is not None:
            self._consensus.translate_and_send(node.member, message)
        return True

    def setOnMessageReceivedCallback(self, callback: Callable[[PeerNode, LibraryMessage], None]) -> None:  # noqa: N802
        self.receive = callback

    def allow_election(self, *, is_allowed: bool) -> None:
        """Allow or forbid elections by faking a peer's connection, since PySyncObj starts none without one."""
        if is_allowed:
            self._onNodeConnected(OWN_JOURNAL)
        else:
            self._onNodeDisconnected(OWN_JOURNAL)

    def destroy(self) -> None:
        """Do nothing, because this transport holds no resources."""


class NullPoller:
    """A PySyncObj poller that does nothing, because the event loop owns all sockets and timers."""

    def poll(self, timeout_s: float) -> None:
        """Return immediately."""
