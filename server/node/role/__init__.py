"""Runs the node as a Raft member, and adapts it to its role as leader or follower."""
