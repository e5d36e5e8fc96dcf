"""Creates, verifies and restores backups. A backup is one file with a node's state as of one log entry."""
