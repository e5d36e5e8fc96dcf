"""Finds a node's files, and keeps the records of its data directory: identity, last release and last backup."""
