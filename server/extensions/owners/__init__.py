"""Keeps cluster groups in agreement about the owners of moved channels, also after a restore (O780-O784)."""
