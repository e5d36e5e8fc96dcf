"""Reads the storage formats of the original Go server, and converts their contents for import into a new store."""
