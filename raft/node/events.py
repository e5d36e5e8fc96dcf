"""The interface through which a node notifies its owner."""

from typing import Protocol


class NodeEvents(Protocol):
    """Receives a node's state changes on the event loop. `server.node.role.raft_role.RaftRole` implements it."""

    def on_leading(self, term: int) -> None:
        """Called when this node is the leader and has applied all entries committed before its election."""

    def on_lost(self) -> None:
        """Called when this node stops being the leader, provided that `on_leading` was called for that term."""

    def on_fatal(self, error: BaseException) -> None:
        """Called once when the node has failed and stopped permanently."""

    def on_suspended(self) -> None:
        """Called when the leader's lease lapses. The leader must suspend its output to clients (B401)."""

    def on_resumed(self) -> None:
        """Called when a lapsed lease is renewed. The leader may resume its output."""

    def on_removed(self) -> None:
        """Called when this leader has removed itself from the cluster. The process should shut down (O433)."""

    def on_diverged(self) -> None:
        """Called when this node's history is found to differ from the quorum's. The owner must record that (O656)."""

    def on_link_changed(self) -> None:
        """Called when another node connects, disconnects or announces a new status."""
