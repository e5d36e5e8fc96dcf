"""Runs the broker while this node is the leader. `leadership` starts and stops it, and `components` assembles it."""
