"""Validates node IDs that are received from the network. Pure."""

from server.config.cluster import ClusterOptions
from server.errors import OptionError


def is_node_id(text: str) -> bool:
    """Return whether `text` is a valid, non-empty value for --cluster_node_id."""
    try:
        return ClusterOptions(node_id=text).node_id != ""
    except OptionError:
        return False
