"""Records how far a server has started, because monitoring must respond during every stage (O310)."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from server.nats.connection import NatsConnection
from server.node.role.raft_role import RaftRole
from server.node.role.routing import ClientRouter
from server.storage.opening import NodeStorage

if TYPE_CHECKING:  # a dataclass would resolve a lazy import
    from server.cluster.ft.group import FtGroup
    from server.node.reload.certificate_inventory import CertificateInventory
    from server.node.reload.certificate_renewal import CertificateRenewal
    from server.node.repair.rebuild import Rebuild


@dataclass(slots=True)
class TakeoverStatus:
    """The progress of a takeover of the original server's data, which `server.node.startup.takeover` updates."""

    obstacle: str = ""
    """The reason why the data cannot be imported yet, or an empty string."""
    connection: NatsConnection | None = None
    """The NATS connection of a node that waits for more of the original's nodes to be replaced.

    Such a node is ready, like an FT standby, because a rolling update would otherwise never replace the next one.
    """


@dataclass(slots=True)
class Stages:
    """What the stages of startup have built so far, in the order in which they run.

    Only `Server` assigns these fields, and it never clears one. A component remains here after it has stopped.
    """

    takeover: TakeoverStatus = field(default_factory=TakeoverStatus)
    certificates: CertificateInventory | None = None
    """The certificates in use, if a monitoring port or another node can ask for this node's status."""
    renewals: list[CertificateRenewal] = field(default_factory=list)
    router: ClientRouter | None = None
    ft_group: FtGroup | None = None
    """The FT group, if one is configured. A standby runs the later stages only when it becomes active."""
    rebuild: Rebuild | None = None
    """The replacement of a cluster node's damaged files, if they could not be opened."""
    data: NodeStorage | None = None
    streams: Path | None = None
    """The directory of the embedded JetStream when the store was opened."""
    role: RaftRole | None = None
    """The Raft node with the components that depend on it. If it exists, so do `router` and `data`."""
