"""Generators for the reference pages (one module per page) and their shared helpers."""
