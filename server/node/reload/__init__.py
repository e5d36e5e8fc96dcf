"""Reloads the configuration and the certificates of a running node."""
