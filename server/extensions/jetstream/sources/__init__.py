"""Copies a stream to its channel."""
