"""Encryption at rest. The original's format encrypts each payload; this server's encrypts whole blocks or entries.

This server's format uses data keys, so changing the operator's key only requires rewrapping those. The store and the
journal have separate data keys, because either can be lost or moved without the other. A node sends its data keys along
with a snapshot, and the receiver wraps them with its own operator's key.
"""
