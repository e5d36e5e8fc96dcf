"""Measures the disk space that a node uses and has left, and decides when to reclaim some."""
