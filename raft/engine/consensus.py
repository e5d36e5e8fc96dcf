"""The typed interface to PySyncObj, which decides which node is the leader and which entries are committed.

The engine holds the role, the term and the commit index, while the log belongs to the journal. All calls must be made
on one thread. This node counts towards the quorum for an entry only after its journal has fsynced that entry.
"""

from collections.abc import Iterable
from typing import Final

from pysyncobj import syncobj

from raft.errors import InvariantError
from raft.journal.log import Log
from raft.membership import Configuration, Member
from raft.messages import (
    AppendEntries,
    AppendResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)

from .adapters import PeerNode, PortTransport
from .commands import REGULAR
from .kernel import Kernel
from .ports import Clock, EnginePorts, RandomSource, Role, StockMessage, Timing
from .self_check import check

NO_TERM: Final = -1
"""A fake last log term, lower than any real one, for making PySyncObj adopt a new term without voting.

A vote request that carries it is refused, but still advances the receiver's term.
"""


class Consensus:
    """The Raft state of one member. Translates between this package's messages and PySyncObj's.

    `clock` returns monotonic seconds, and `random` chooses election timeouts. A simulation can replace both. The
    constructor raises SelfCheckError if the installed PySyncObj is not the tested version.
    """

    def __init__(
        self,
        *,
        me: Member,
        log: Log,
        ports: EnginePorts,
        applied_index: int,
        clock: Clock,
        random: RandomSource,
        timing: Timing,
    ) -> None:
        check(syncobj)
        self._me = me
        self._clock = clock
        self._random = random
        self._ports = ports
        self._nodes: dict[Member, PeerNode] = {}
        self._round = 0
        self._is_forced = False
        self._transport = PortTransport(self._send)
        self._install_hooks()
        syncobj.createJournal = _given_journal
        syncobj.PIPE_NOTIFIER_ENABLED = False
        # PySyncObj logs a critical error when an append repeats applied entries, although nothing is truncated.
        syncobj.logger.disabled = True
        self._kernel = Kernel(
            me=PeerNode(me), others=[], transport=self._transport, log=log, ports=ports, timing=timing
        )
        self._kernel.start_after(applied_index)

    @property
    def role(self) -> Role:
        """This node's current Raft role."""
        return self._kernel.role()

    @property
    def is_leader(self) -> bool:
        """Whether this node has the leader role. It may serve only after it has applied the entry at `noop_index`."""
        return self._kernel.is_leader()

    @property
    def term(self) -> int:
        """The current Raft term."""
        return self._kernel.term()

    @property
    def leader(self) -> Member | None:
        """The leader of the current term, if known."""
        return self._kernel.leader()

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log, whether or not it is durable."""
        return self._kernel.last_index()

    @property
    def commit_index(self) -> int:
        """The highest index known to be committed."""
        return self._kernel.commit_index()

    @property
    def applied_index(self) -> int:
        """The index of the last applied entry."""
        return self._kernel.applied_index()

    @property
    def noop_index(self) -> int | None:
        """The index of this leader's no-op. Once it is applied, all entries committed in earlier terms are too."""
        return self._kernel.noop_index()

    @property
    def has_committed_unapplied(self) -> bool:
        """Whether the next tick has entries to apply."""
        return self._kernel.commit_index() > self._kernel.applied_index() and self._ports.may_apply()

    @property
    def can_advance(self) -> bool:
        """Whether the next tick has entries to commit or to apply."""
        return self._kernel.can_commit() or self.has_committed_unapplied

    @property
    def is_taking_over(self) -> bool:
        """Whether the leader has asked this node to take over leadership."""
        return self._kernel.is_taking_over()

    def propose(self, parts: Iterable[bytes | memoryview], kind: bytes = REGULAR) -> tuple[int, int] | None:
        """Append an entry that consists of `parts`. Return its index and term, or None if this node is not the leader.

        The entry is not sent to the followers yet. This method may be called while another entry is being applied.
        """
        return self._kernel.propose(b"".join((kind, *parts)))

    def tick(self) -> None:
        """Commit, apply and send whatever is due, but start no election. Exceptions from `apply` propagate."""
        self._install_hooks()
        self._kernel.run_tick()

    def elect(self) -> None:
        """Start an election now."""
        self._install_hooks()
        self._is_forced = self._kernel.is_taking_over()  # PySyncObj clears the flag before it requests votes
        self._kernel.elect()
        self._is_forced = False

    def postpone_election(self) -> None:
        """Restart the election timeout."""
        self._install_hooks()
        self._kernel.postpone_election()

    @property
    def election_deadline_s(self) -> float:
        """The clock time at which the election timeout expires."""
        return self._kernel.election_deadline_s()

    @property
    def next_heartbeat_s(self) -> float:
        """The clock time after which the leader's next tick sends heartbeats."""
        return self._kernel.next_heartbeat_s()

    # Messages from other members. `RaftCore` filters them first.

    def append(self, leader: Member, message: AppendEntries) -> None:
        """Handle a leader's entries or heartbeat, and send a response that echoes the message's serial number."""
        self._round = message.round
        self._receive(
            leader,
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
        self._receive(leader, {"type": "append_entries", "term": term, "commit_index": 0})

    def vote_request(self, candidate: Member, message: VoteRequest) -> None:
        """Handle a candidate's vote request, and send a response if the vote is granted."""
        self._receive(
            candidate,
            {
                "type": "request_vote",
                "term": message.term,
                "last_log_index": message.last_index,
                "last_log_term": message.last_term,
            },
        )

    def vote_response(self, voter: Member, message: VoteResponse, *, earlier: int) -> None:
        """Count a vote for this candidate. The caller must filter out repeated votes from `voter` in this term.

        `earlier` is the number of votes already counted.
        """
        self._kernel.set_votes(earlier)
        self._receive(voter, {"type": "response_vote", "term": message.term})

    def timeout_now(self, leader: Member, message: TimeoutNow) -> None:
        """Handle the leader's request to take over, which makes an election due immediately."""
        self._receive(leader, {"type": "timeout_now", "term": message.term})

    def term_seen(self, member: Member, term: int) -> None:
        """Move to the later `term` as a follower, without voting for any node."""
        self._receive(member, {"type": "request_vote", "term": term, "last_log_index": 0, "last_log_term": NO_TERM})

    # Updates from membership changes, replication and snapshots.

    def set_configuration(self, configuration: Configuration | None) -> None:
        """Set the members that count towards quorums from now on."""
        self._install_hooks()
        members = () if configuration is None else configuration.members
        others = [self._node(member) for member in members if member != self._me]
        self._kernel.set_members(others, is_member=self._me in members)

    def set_match(self, member: Member, index: int) -> None:
        """Record that a voting member has acknowledged, in this term, that all entries up to `index` are durable."""
        self._kernel.set_match(self._node(member), index)

    def heard(self, member: Member) -> None:
        """Record that a voting member has responded in this term."""
        self._install_hooks()
        self._kernel.heard(self._node(member))

    def raise_commit(self, index: int) -> None:
        """Raise the commit index to at least `index`, which must not be beyond the end of the log."""
        self._kernel.raise_commit(index)

    def installed(self, index: int) -> None:
        """Record that the state machine was replaced by a snapshot that ends at `index`."""
        self._kernel.installed(index)

    # Calls to and from PySyncObj.

    def _receive(self, member: Member, message: StockMessage) -> None:
        self._install_hooks()
        self._transport._onMessageReceived(self._node(member), message)  # noqa: SLF001  no public equivalent

    def _send(self, member: Member, message: StockMessage) -> None:
        match message:
            case {"type": "request_vote", "term": int(term), "last_log_index": int(index), "last_log_term": int(last)}:
                self._ports.send(member, VoteRequest(term, index, last, is_forced=self._is_forced))
            case {"type": "response_vote", "term": int(term)}:
                self._ports.send(member, VoteResponse(term))
            case {"type": "next_node_idx", "next_node_idx": int(index), "reset": bool(reset), "success": bool(success)}:
                if reset:  # committed entries always match the leader's log (Raft paper, section 5.4)
                    index = min(index, max(self.commit_index, self.applied_index) + 1)
                self._ports.send(member, AppendResponse(self.term, index, self._round, success, reset))
            case _:
                raise InvariantError(
                    f"PySyncObj sent an unexpected {message['type']} message; allowed: votes and append responses"
                )

    def _node(self, member: Member) -> PeerNode:
        node = self._nodes.get(member)
        if node is None:
            node = self._nodes[member] = PeerNode(member)
        return node

    def _install_hooks(self) -> None:
        # The hooks are PySyncObj's module globals, shared by all nodes of the process.
        syncobj.monotonicTime = self._clock
        syncobj.random = self._random


def _given_journal(journal: Log) -> Log:
    return journal
