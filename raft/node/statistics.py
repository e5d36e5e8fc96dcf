"""Immutable records of a node's Raft state at one moment, for monitoring."""

from collections.abc import Callable
from dataclasses import dataclass

from raft.consensus.sender import LogSender
from raft.engine import Role
from raft.membership import Member


@dataclass(frozen=True, slots=True)
class PeerStatistics:
    """How far the leader has replicated to one follower: `match_index` is acknowledged, `next_index` is sent next."""

    node_id: str
    is_up: bool
    match_index: int
    next_index: int
    in_flight_bytes: int
    needs_snapshot: bool = False


def peer_statistics(sender: LogSender | None, is_up: Callable[[Member], bool]) -> tuple[PeerStatistics, ...]:
    """Return the statistics of every follower, or an empty tuple if this node is not the leader."""
    if sender is None:
        return ()
    return tuple(
        PeerStatistics(
            peer.member.node_id,
            is_up(peer.member),
            peer.match_index,
            peer.next_index,
            peer.in_flight_bytes,
            sender.needs_snapshot(peer),
        )
        for peer in sender.progress()
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatistics:
    """The Raft state and counters of one node at one moment."""

    role: Role
    term: int
    leader_id: str | None
    is_serving: bool
    is_suspended: bool
    """Whether this node is the leader, but has suspended its output because its lease has lapsed."""
    members: tuple[str, ...]
    last_index: int
    durable_index: int
    commit_index: int
    last_applied: int
    waiting_proposals: int
    journal_bytes_in_memory: int
    ticks: int
    writes: int
    peers: tuple[PeerStatistics, ...]
    excessive_round_trip_s: float = 0.0
    """The time in which a quorum responds to this leader if that is too long for the lease, and otherwise 0."""
    is_member: bool = True
    """False for a node that was removed, or is still joining."""
    is_in_sync: bool = True
    """Whether this node holds everything that the cluster had committed a few election timeouts ago."""
    is_diverged: bool = False
    """Whether this node's history differs from the quorum's, so that it takes no part in Raft."""
    snapshot_status: str = ""
    """The progress of the snapshot that this node needs, or what prevents its transfer. Empty if it needs none."""
