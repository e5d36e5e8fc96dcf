"""Recovers a node from damaged files, while it runs or before it rejoins its cluster."""
