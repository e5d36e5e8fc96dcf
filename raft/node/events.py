"""The callbacks through which a node notifies its owner."""

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeEvents:
    """The callbacks that report changes of a node's state. They are called on the event loop's thread."""

    leading: Callable[[int], None]
    """Called with the term when this node is the leader and has applied all entries committed before its election."""
    lost: Callable[[], None]
    """Called when this node stops being the leader, provided that `leading` was called for that term."""
    fatal: Callable[[BaseException], None]
    """Called once, with the error, when the node has failed and stopped permanently."""
    suspended: Callable[[], None] = lambda: None
    """Called when the leader's lease lapses. The leader must suspend its output to clients (B401)."""
    resumed: Callable[[], None] = lambda: None
    """Called when a lapsed lease is renewed. The leader may resume its output."""
    removed: Callable[[], None] = lambda: None
    """Called when this leader has removed itself from the cluster. The process should shut down (O433)."""
    link_changed: Callable[[], None] = lambda: None
    """Called when another node connects, disconnects or announces a new status."""
