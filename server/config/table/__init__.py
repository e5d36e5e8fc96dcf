"""Declares every option with its flags, configuration keys, type and default."""
