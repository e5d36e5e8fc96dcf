"""Detects dead clients with heartbeats, and detects another server that uses the same cluster ID."""
