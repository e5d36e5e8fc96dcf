"""Removes messages that exceed their maximum age, and deletes inactive channels."""
