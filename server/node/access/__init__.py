"""Gives operators access to a node through its monitoring port and its local sockets."""
