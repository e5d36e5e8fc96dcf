"""Defines the models that hold the server's options, and validates their values."""
