"""The typed interface to PySyncObj, which elects the leader, decides which entries are committed, and applies them.

PySyncObj holds the role, the term and the commit index, while the log belongs to the journal. All calls must be made on
one thread. An election starts only through `elect`, so that a pre-vote can run first (`raft.consensus.election`).
"""

import logging
import math
from dataclasses import replace
from typing import Final, cast

from pysyncobj import FAIL_REASON, syncobj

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
from raft.state_machine import StateMachine

from . import codec
from .adapters import OWN_JOURNAL, PeerNode, PeerNodes, PortTransport
from .kernel import Kernel, library_field
from .ports import Clock, EnginePorts, RandomSource, Role, StockMessage, Timing
from .self_check import check

SUCCESS: Final[int] = FAIL_REASON.SUCCESS
"""The second argument of a proposal's callback if the proposal was committed and applied."""

NO_TERM: Final = -1
"""A fake last log term, lower than any real one, for making PySyncObj adopt a new term without voting.

A vote request that carries it is refused, but still advances the receiver's term.
"""


class Consensus:
    """The Raft state of one member. Translates between this package's messages and PySyncObj's.

    `clock` returns monotonic seconds, and `random` chooses election timeouts. A simulation can replace both. The
    constructor raises SelfCheckError if the installed PySyncObj is not the tested version.
    """

    term: int = library_field("raftCurrentTerm")
    commit_index: int = library_field("raftCommitIndex")
    """The highest index known to be committed."""
    applied_index: int = library_field("raftLastApplied")
    """The index of the last applied entry. It advances after the callback of that entry's proposal."""
    election_deadline_s: float = library_field("raftElectionDeadline")
    next_heartbeat_s: float = library_field("newAppendEntriesTime")
    """The clock time after which the leader's next tick sends heartbeats."""
    is_taking_over: bool = library_field("transferInProgress")

    def __init__(
        self,
        *,
        me: Member,
        log: Log,
        store: StateMachine,
        ports: EnginePorts,
        clock: Clock,
        random: RandomSource,
        timing: Timing,
    ) -> None:
        check(syncobj)
        self._me = me
        self._log = log
        self._timing = timing
        self._clock = clock
        self._random = random
        self._ports = ports
        self._nodes = PeerNodes()
        self.role = Role.FOLLOWER
        self.is_leader = False
        """Whether this node has the leader role. It may serve only after it has applied the entry at `noop_index`."""
        self._round = 0
        self._is_forced = False
        self._transport = PortTransport(self._send)
        syncobj.createJournal = _given_journal
        syncobj.pickle = codec
        # PySyncObj logs a critical error when an append repeats applied entries, although nothing is truncated.
        logging.getLogger(syncobj.__name__).disabled = True
        self._kernel = Kernel(
            me=self._nodes[me],
            transport=self._transport,
            log=log,
            store=store,
            ports=replace(ports, role_changed=self._role_changed),
            clock=clock,
            random=random,
            timing=timing,
        )
        self._kernel.continue_after(store.last_applied()[0])
        self.propose = self._kernel.propose
        """Appends an entry that consists of the given parts to the leader's log, through the replicated method."""
        self.tick = self._kernel.run_tick
        """Commits, applies and sends whatever is due, but starts no election."""

    @property
    def leader(self) -> Member | None:
        """The leader of the current term, if known."""
        leader = self._kernel._getLeader()  # noqa: SLF001  part of PySyncObj's documented interface
        return None if leader is None else cast("PeerNode", leader).member

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log, whether or not it is durable."""
        return self._log[-1].index

    @property
    def noop_index(self) -> int | None:
        """The index of this leader's no-op. Once it is applied, all entries committed in earlier terms are too."""
        return self._kernel.noop_index

    @property
    def has_committed_unapplied(self) -> bool:
        """Whether the next tick has entries to apply."""
        return self.commit_index > self.applied_index and self._ports.may_apply()

    @property
    def can_advance(self) -> bool:
        """Whether the next tick has entries to commit or to apply."""
        return (self.is_leader and self._kernel.can_commit()) or self.has_committed_unapplied

    def elect(self) -> None:
        """Start an election now: after a won pre-vote, in a leadership transfer, or as the only member."""
        self._is_forced = self.is_taking_over  # PySyncObj clears the flag before it requests votes
        self._kernel.set_election_deadline(-math.inf)
        self._transport.allow_election(is_allowed=True)
        self.tick()
        self._transport.allow_election(is_allowed=False)
        self._is_forced = False
        # The own vote may count before its fsync, because the vote requests and every commit wait for that fsync.
        self._kernel.receive(OWN_JOURNAL, {"type": "response_vote", "term": self.term})

    def postpone_election(self) -> None:
        """Restart the election timeout with a new random duration."""
        shortest, longest = self._timing.election_min_s, self._timing.election_max_s
        self._kernel.set_election_deadline(self._clock() + shortest + (longest - shortest) * self._random.random())

    # Messages from other members. `Replica` filters them first.

    def append(self, leader: Member, message: AppendEntries) -> None:
        """Handle a leader's entries or heartbeat, and send a response that echoes the message's serial number."""
        self._round = message.round
        self._kernel.receive(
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
        self._kernel.receive(self._nodes[leader], {"type": "append_entries", "term": term, "commit_index": 0})

    def vote_request(self, candidate: Member, message: VoteRequest) -> None:
        """Handle a candidate's vote request, and send a response if the vote is granted."""
        self._kernel.receive(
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
        self._kernel.receive(self._nodes[voter], {"type": "response_vote", "term": message.term})

    def timeout_now(self, leader: Member, message: TimeoutNow) -> None:
        """Handle the leader's request to take over, which makes an election due immediately."""
        self._kernel.receive(self._nodes[leader], {"type": "timeout_now", "term": message.term})

    def term_seen(self, member: Member, term: int) -> None:
        """Move to the later `term` as a follower, without voting for any node."""
        request: StockMessage = {"type": "request_vote", "term": term, "last_log_index": 0, "last_log_term": NO_TERM}
        self._kernel.receive(self._nodes[member], request)

    # Updates from membership changes, replication and snapshots.

    def set_configuration(self, configuration: Configuration | None) -> None:
        """Set the members that count towards quorums from now on."""
        members = () if configuration is None else configuration.members
        self._kernel.set_voters(OWN_JOURNAL if member == self._me else self._nodes[member] for member in members)

    def acknowledged(self, member: Member, index: int) -> None:
        """Record that a voting member has responded in this term, and that its log is durable up to `index`."""
        self._kernel.acknowledged(self._nodes[member], index, self._clock())

    def raise_commit(self, index: int) -> None:
        """Raise the commit index to at least `index`, which must not be beyond the end of the log."""
        assert index <= self._log[-1].index
        self._kernel.raise_commit(index)

    def installed(self, index: int) -> None:
        """Record that the state machine was replaced by a snapshot that ends at `index`."""
        self._kernel.continue_after(index)

    # Calls to and from PySyncObj.

    def _role_changed(self, old: Role, new: Role) -> None:
        self.role, self.is_leader = new, new is Role.LEADER
        self._ports.role_changed(old, new)

    def _send(self, member: Member, message: StockMessage) -> None:
        match message["type"]:
            case "next_node_idx":
                index, reset = message["next_node_idx"], message["reset"]
                if reset:  # committed entries always match the leader's log (Raft paper, section 5.4)
                    index = min(index, max(self.commit_index, self.applied_index) + 1)
                self._ports.send(member, AppendResponse(self.term, index, self._round, message["success"], reset))
            case "request_vote":
                last = message["last_log_index"], message["last_log_term"]
                self._ports.send(member, VoteRequest(message["term"], *last, is_forced=self._is_forced))
            case "response_vote":
                self._ports.send(member, VoteResponse(message["term"]))
            case _:
                raise InvariantError(
                    f"PySyncObj sent an unexpected {message['type']} message; allowed: votes and append responses"
                )


def _given_journal(journal: Log) -> Log:
    return journal
