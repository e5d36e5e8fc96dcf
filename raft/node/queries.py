"""The part of `RaftNode` that reports the state of the node and its peers, and changes nothing."""

from raft.consensus.history_check import HistoryCheck
from raft.consensus.replica import Replica
from raft.engine import Consensus, Role
from raft.journal.log import Log
from raft.membership import Configuration, Member
from raft.space import SpaceLevel
from raft.state_machine import StateMachine
lazy from raft.peers.frame import NodeInfo
lazy from raft.peers.peers import Peers
lazy from raft.snapshot.exchange import SnapshotExchange

from .driver import Driver
from .leader_role import LeaderRole
from .lease_keeper import LeaseKeeper
from .proposals import Proposals
from .snapshot_need import SnapshotNeed
from .statistics import NodeStatistics, peer_statistics


class NodeQueries:
    """The read-only methods of `RaftNode`, which inherits them and sets the attributes below."""

    _consensus: Consensus
    _driver: Driver
    _exchange: SnapshotExchange | None
    _history_check: HistoryCheck
    _leader_role: LeaderRole
    _lease: LeaseKeeper
    _log: Log
    _need: SnapshotNeed
    _peers: Peers | None
    _proposals: Proposals
    _replica: Replica
    _state_machine: StateMachine

    @property
    def role(self) -> Role:
        """This node's current Raft role. A new leader has the role before it starts serving."""
        return self._consensus.role

    @property
    def term(self) -> int:
        return self._consensus.term

    @property
    def last_applied(self) -> int:
        return self._state_machine.last_applied()[0]

    @property
    def is_serving(self) -> bool:
        """Whether this node is the leader and has applied its own no-op, and thus every earlier committed entry."""
        return self._leader_role.is_serving

    @property
    def is_confirmed(self) -> bool:
        """Whether this leader's lease is valid (B401). It is cheap to read."""
        return self._lease.is_confirmed()

    @property
    def round_trip_s(self) -> float:
        """The time in which a quorum responds to this leader, or 0 if that is unknown."""
        return self._replica.voters.round_trip_s

    @property
    def leader(self) -> Member | None:
        return self._consensus.leader

    @property
    def leadership(self) -> int:
        """The ID of the leadership that this node has or last followed. Unlike a term, it is never used twice."""
        return self._history_check.followed

    @property
    def configuration(self) -> Configuration | None:
        """The cluster configuration in effect, or None if this node has never received one."""
        return self._replica.configuration

    @property
    def is_new(self) -> bool:
        """Whether this node's journal and store have never been part of a cluster."""
        return self.configuration is None and self._consensus.last_index <= 1 and not self._need.is_incomplete

    def peer_infos(self) -> dict[Member, NodeInfo]:
        """Return the status, such as free disk space, that each reachable node last announced."""
        return {} if self._peers is None else self._peers.peer_infos()

    def feature_levels(self) -> dict[Member, int]:
        """Return the feature level of every other member and reachable node. It is 0 for an unreachable member."""
        return {} if self._peers is None else self._peers.feature_levels()

    def member_releases(self) -> dict[str, str]:
        """Return the release of every other member and reachable node by its ID. It is "" for an unreachable member."""
        unknown = {member.node_id: "" for member in self.feature_levels()}
        return unknown | {member.node_id: info.release for member, info in self.peer_infos().items()}

    def is_full(self, member: Member) -> bool:
        """Return whether another node reports that its disk is full (O603)."""
        info = self.peer_infos().get(member)
        return info is not None and info.space is SpaceLevel.FULL

    def is_up(self, member: Member) -> bool:
        return self._peers is not None and self._peers.is_up(member)

    def match_index(self, member: Member) -> int | None:
        """Return the last entry that `member` has acknowledged, or None unless it is a connected follower."""
        if self._replica.sender is None:
            return None
        progress = self._replica.sender.find(member)
        if progress is None or not self.is_up(member):
            return None
        return progress.match_index

    def is_alive(self, member: Member) -> bool:
        return self._peers is not None and self._peers.is_alive(member)

    def up_members(self) -> list[Member]:
        return [] if self._peers is None else self._peers.up_members()

    def statistics(self) -> NodeStatistics:
        leader = self._replica.live_leader
        return NodeStatistics(
            role=self._consensus.role,
            term=self._consensus.term,
            leader_id=None if leader is None else leader.node_id,
            is_member=self._replica.is_member,
            is_in_sync=self._replica.is_in_sync and not self._need.is_incomplete,
            is_diverged=self._history_check.is_diverged,
            snapshot_status="" if self._exchange is None else self._exchange.status,
            is_serving=self._leader_role.is_serving,
            is_suspended=self._lease.is_suspended,
            excessive_round_trip_s=self._lease.excessive_round_trip_s,
            members=() if self.configuration is None else self.configuration.node_ids,
            last_index=self._consensus.last_index,
            durable_index=self._log.durable_index,
            commit_index=self._consensus.commit_index,
            last_applied=self.last_applied,
            waiting_proposals=len(self._proposals),
            journal_bytes_in_memory=self._log.bytes_in_memory,
            ticks=self._driver.ticks,
            writes=self._driver.writes,
            peers=peer_statistics(self._replica.sender, self.is_up),
        )
