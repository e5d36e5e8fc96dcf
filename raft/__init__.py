"""Replicates opaque log entries with Raft and applies them in order. This package is independent of STAN and NATS."""
