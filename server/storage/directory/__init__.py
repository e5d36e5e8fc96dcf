"""Finds a node's files, and keeps the records that identify its data directory."""
