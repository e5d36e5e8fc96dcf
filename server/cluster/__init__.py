"""Coordination between servers: the Raft connection, bootstrap, membership, step-down, FT groups and partitioning."""
