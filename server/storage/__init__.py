"""Manages a node's data directory or database: opening, locking, disk space, backups and imports."""
