"""Reads and verifies one commit of the data file, without changing it."""
