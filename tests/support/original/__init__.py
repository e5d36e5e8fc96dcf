"""Writes data in the formats of the original server, as input for imports and migrations."""
