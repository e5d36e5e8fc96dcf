"""The replicated state: its log entries, its state machine and its storage backends.

This package does not use the event loop, NATS or the connections between nodes. `store.store.Store` is its entry point.
"""
