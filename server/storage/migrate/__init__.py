"""Imports the file store or SQL store of the original server into a new data directory for this server."""
