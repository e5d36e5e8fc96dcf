"""Decides which limits apply to each channel while nodes may have different configurations. Pure."""
