"""Writes data as the original server does, and runs migrations against it."""
