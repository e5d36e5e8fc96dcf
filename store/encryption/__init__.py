"""Encryption at rest, both of single payloads in the original's format and of whole values in this server's.

Values are encrypted with data keys, so changing the operator's key only requires rewrapping those. The store and the
journal have separate data keys, because either can be lost or moved without the other. A node sends its data keys along
with a snapshot, and the receiver wraps them with its own operator's key.
"""
