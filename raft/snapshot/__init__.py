"""Snapshot transfer: copies the store from the leader to a member that is too far behind to catch up from the log.

The member pulls the snapshot in chunks.
"""
