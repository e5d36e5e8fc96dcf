"""Builds a running node from the other packages, and starts and stops its components in order."""
