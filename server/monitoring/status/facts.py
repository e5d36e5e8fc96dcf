"""The facts from which the list of problems is derived. Pure.

Nodes send `Report` to each other as JSON, with these field names as keys. A receiver ignores unknown keys, so a field
may be added if it has a default, but not renamed or removed.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Final

from pydantic import BeforeValidator

from server.monitoring.node_status import SnapshotSpace
from server.protocol.copy_status import CopyStatus

_COPY_KEYS: Final = {name: name for name in ("channel", "stream", "direction", "lag", "lost")} | {"trouble": "error"}
"""The fields of `CopyStatus` that a report carries, and the JSON key of each."""


@dataclass(frozen=True, kw_only=True)
class NodeFacts:
    """What a node knows about itself."""

    id: str
    """The node's ID in its cluster. Empty before recovery, and if the server is not clustered."""
    version: str
    is_serving: bool = False
    """Whether the node serves clients, as a leader, an active server of an FT group or a standalone server."""
    unready: str = ""
    """The reason why the node fails its readiness check."""
    shortage: str = ""
    """The description of a lack of storage space, and of its effect."""
    stream_advice: str = ""
    """The JetStream streams that fill its volume, and what shrinks them. `shortage` includes this where it applies."""
    is_backlog_full: bool = False
    """Whether publishes are refused because the Raft log does not keep up with them."""
    is_nats_unresponsive: bool = False
    are_queue_groups_blocked: bool = False
    load: float | None = None
    disk_free_bytes: int | None = None
    is_member: bool = True
    """False if the node was removed from its cluster, or has not finished joining it."""
    snapshot_space: SnapshotSpace | None = None
    """None if it is unknown, or the cluster has no other member that could need a snapshot."""


@dataclass(frozen=True)
class Member:
    """One node's view of a cluster member. `role` is empty, and the other fields are None, if unknown."""

    id: str
    role: str = ""
    is_up: bool | None = None
    lag: int | None = None


@dataclass(frozen=True)
class Loss:
    """Messages that a consumer, a mirror or a source has recently failed to process, or that could not be stored."""

    kind: str
    """A consumer's `lost`, `dead_letters` or `dropped`, a mirror's or source's `copy_lost`, or `RefusedWrite.kind`."""
    channel: str
    consumer: str
    """The description of the consumer, such as `queue group "workers"`. Empty for a refusal."""
    count: int
    reason: str = ""
    """The reason for a refusal."""


def copy_document(copy: CopyStatus) -> dict[str, object]:
    """Return the JSON object for a mirror or source in a report or in `/streaming/statusz`."""
    return {key: getattr(copy, name) for name, key in _COPY_KEYS.items()}


def _copy_fields(document: object) -> object:
    """Convert a result of `copy_document` to the fields of `CopyStatus`, whose validation rejects anything else."""
    if not isinstance(document, dict):
        return document
    return {name: document[key] for name, key in _COPY_KEYS.items() if key in document} | {"last_sequence": 0}


@dataclass(frozen=True)
class Move:
    """An unfinished channel move. `error` is the reason why it does not advance, or empty."""

    channel: str
    donor: str
    recipient: str
    phase: str
    error: str = ""


@dataclass(frozen=True)
class FutureTimestamp:
    """A channel whose newest timestamp is `ahead_s` seconds ahead of the leader's clock."""

    channel: str
    ahead_s: int


@dataclass(frozen=True, kw_only=True)
class LeaderFacts:
    """What only the node that serves clients knows. The lists are truncated, and their worst entries come first."""

    members: Sequence[Member] = ()
    awaited: Sequence[str] = ()
    """The IDs of the nodes that keep the next feature level from coming into effect."""
    missing: Sequence[str] = ()
    """The IDs of the configured peers that are not members, if the cluster has fewer members than are configured."""
    unowned: Sequence[str] = ()
    stale: Sequence[str] = ()
    future: Sequence[FutureTimestamp] = ()
    losses: Sequence[Loss] = ()
    copies: Sequence[Annotated[CopyStatus, BeforeValidator(_copy_fields)]] = ()
    """The mirrors and sources. In a received report, only the fields in `_COPY_KEYS` are meaningful."""
    moves: Sequence[Move] = ()
    copy_count: int = 0
    move_count: int = 0
    problem_count: int = 0
    """The number of problems in the lists about channels, consumers, copies and moves before truncation."""


@dataclass(frozen=True)
class Report:
    """The message that a cluster node sends to the others. Only the leader's has `leader`."""

    node: NodeFacts
    leader: LeaderFacts | None = None


@dataclass(frozen=True, kw_only=True)
class Facts:
    """Everything that is known at one node."""

    own: NodeFacts
    has_leader: bool = True
    """False if the node is in a cluster or an FT group, and is not in contact with a server that serves clients."""
    is_standby: bool = False
    leader_id: str = ""
    leader: LeaderFacts | None = None
    """The node's own findings if it serves clients, or else those in a current report from its leader."""
    peers: Mapping[str, NodeFacts] = field(default_factory=dict)
    """The other members, and the nodes that regard themselves as non-members, that have sent a current report."""
    unreachable: Sequence[str] = ()
    """The IDs of the members that this node cannot reach."""
    is_partial: bool = False
    """True if the facts were read from the metrics of a release before 0.5.0, which has no reports and no losses."""
