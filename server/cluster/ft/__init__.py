"""Fault tolerance (FT) groups: several servers share one store, and one of them is active (O450-O461).

The store lock determines which server is active. Heartbeats only tell a standby when to try to acquire the lock, so
lost heartbeats cannot cause data loss.

- A server opens neither the journal nor the store until it holds the lock. It then recovers as after any restart.
- A server that finds that it has lost the lock exits immediately, without completing writes in progress.
- A server that has not renewed the lock for 4 s suspends its output until it does, like a leader without a quorum,
  because another server may have become active.
- Heartbeats carry the store ID, so that a standby whose shared file system is not mounted detects this before a
  failover.
- Recovery runs in a thread, so that the event loop keeps sending heartbeats.
"""
