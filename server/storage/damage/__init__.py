"""Finds damage in a node's stored data, explains it, and repairs it or sets it aside."""
