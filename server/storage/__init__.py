"""Manages a node's data directory or database: opening, locking, disk space, damage, archives, backups and imports."""
