"""Transfers snapshots between members. A member pulls the leader's snapshot in chunks."""
