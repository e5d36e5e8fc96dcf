"""Copies a channel to its stream."""
