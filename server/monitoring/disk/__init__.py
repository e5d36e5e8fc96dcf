"""Explains a node's disk use: what takes the space, which channels grow, and when a volume will be full (O990-O992)."""
