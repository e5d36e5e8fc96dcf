"""The commands that show a server's state, and need only its monitoring endpoints."""
