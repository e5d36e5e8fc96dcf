"""Runs one cluster member on the event loop. `RaftNode` is the entry point; the other modules are its components."""

from .events import NodeEvents
from .node import RaftNode

__all__ = ["NodeEvents", "RaftNode"]
