"""The commands that show a server's state from its monitoring endpoints, and what all listings share."""
