"""The stages of a node's recovery from damage, and the transitions between them (O912, O930). Pure.

`rebuild.py` runs the stage in which the data cannot be opened, and `healer.py` runs the others. Both work in rounds,
each of which ends with an observation. No stage is stored, because a start finds the same damage again.
"""

from collections.abc import Collection, Mapping
from enum import IntEnum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:  # a dataclass would resolve a lazy import
    from server.monitoring.status.facts import NodeFacts

FAILED_ROUNDS: Final = 2
"""The rounds without a repair after which the store is replaced. One can fail merely because a member lags."""

NO_QUORUM: Final = "the other nodes have no quorum without it"
NO_LEADER: Final = "no other node is the leader"


class HealingStage(IntEnum):
    """What a node does about damage."""

    INTACT = auto()
    REPAIRING = auto()
    """It fetches damaged messages from any member."""
    STEPPING_DOWN = auto()
    """It transfers its leadership, because only a follower can install a snapshot. It continues to fetch."""
    WAITING = auto()
    """It needs a snapshot that it cannot get. It works with its damaged store, and continues to fetch."""
    REPLACING = auto()
    """It fetches a snapshot. It logs entries and votes, but applies nothing and cannot be elected."""
    LOCKED_OUT = auto()
    """It cannot open its files, leaves them in place, and takes no part in Raft."""
    REBUILDING = auto()
    """It has set its files aside, and joins as a new member."""


class Observation(NamedTuple):
    """What a node knows at the end of a round."""

    is_open: bool = True
    """Whether the node could open its files."""
    is_damaged: bool = False
    """Whether a scrub or a read has found damage in the open store that is still there."""
    has_repaired: bool = False
    """Whether the round has repaired anything."""
    has_set_aside: bool = False
    """Whether the node still keeps damaged files that it has moved away in order to be rebuilt."""
    successor: str = ""
    """A ready member that could take over, if this node is the leader."""
    obstacle: str = ""
    """Why this node cannot get a copy of the leader's data, or "" if it can."""


class HealingState(NamedTuple):
    """A node's stage, and why it is in it."""

    stage: HealingStage = HealingStage.INTACT
    failures: int = 0
    """The number of rounds in a row without a repair, up to `FAILED_ROUNDS`."""
    obstacle: str = ""


def next_state(state: HealingState, seen: Observation) -> HealingState:
    """Return the state for the next round, from that of the last round and what was observed at its end."""
    if not seen.is_open:
        stage = HealingStage.LOCKED_OUT if seen.obstacle else HealingStage.REBUILDING
        return HealingState(stage, obstacle=seen.obstacle)
    if not seen.is_damaged:
        return HealingState(HealingStage.REBUILDING if seen.has_set_aside else HealingStage.INTACT)

    is_new_damage = state.stage in (HealingStage.INTACT, HealingStage.REBUILDING)
    failures = 0 if is_new_damage or seen.has_repaired else state.failures + 1
    if failures < FAILED_ROUNDS:
        return HealingState(HealingStage.REPAIRING, failures)

    # Fetching messages has not helped, so the node needs a snapshot.
    if seen.successor:
        return HealingState(HealingStage.STEPPING_DOWN, FAILED_ROUNDS)
    if seen.obstacle:
        return HealingState(HealingStage.WAITING, FAILED_ROUNDS, seen.obstacle)
    return HealingState(HealingStage.REPLACING, FAILED_ROUNDS)


class ClusterFacts(NamedTuple):
    """What a node knows about the other nodes of its cluster."""

    leader: str
    members: Collection[str]
    up: Collection[str]
    """The IDs of the reachable nodes."""
    facts: Mapping[str, NodeFacts]
    """What each node has recently reported about itself, by node ID."""
    needs_snapshot: bool = True
    """False if the node can get all data from the leader's log, so that the leader's store plays no part."""


def obstacle(own: str, cluster: ClusterFacts, room_bytes: int | None, compressed_bytes: int | None = None) -> str:
    """Return why node `own` must not give up its data for the leader's, or "" if it may.

    `room_bytes` is its disk space for the copy, or None if the copy has begun and is itself using the space.
    `compressed_bytes` is the size of its damaged store if the node compresses, and otherwise None.
    """
    reachable_others = set(cluster.up).intersection(cluster.members) - {own}
    if 2 * len(reachable_others) <= len(cluster.members):
        return NO_QUORUM
    if cluster.leader in ("", own):
        return NO_LEADER

    leader = cluster.facts.get(cluster.leader)
    if cluster.needs_snapshot and (leader is None or leader.damage):
        return f'the leader "{cluster.leader}" is not known to be intact'
    if leader is None or leader.snapshot_space is None or room_bytes is None:
        return ""

    leader_space = leader.snapshot_space
    leader_writes_copy = cluster.needs_snapshot and not leader.copies_messages
    if leader_writes_copy:
        needed_bytes = leader_space.size_bytes  # the leader's file arrives as it is
    elif compressed_bytes is None:
        needed_bytes = max(leader_space.size_bytes, leader_space.plain_bytes)
    else:
        # The leader may not compress. The node's own store then shows best what the messages will take.
        needed_bytes = min(leader_space.size_bytes, compressed_bytes)

    if room_bytes < needed_bytes:
        return (
            "it has no disk space for a copy of the store beside its damaged files: enlarge its volume, or replace"
            " it with an empty one"
        )
    if leader_writes_copy and leader_space.room_bytes < leader_space.size_bytes:
        return f'the leader "{cluster.leader}" has no disk space for a snapshot'
    return ""
