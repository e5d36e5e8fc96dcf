"""Tracks whether clients are reachable, and limits how much is in transit to each of them."""
