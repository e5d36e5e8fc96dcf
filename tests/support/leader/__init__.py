"""Runs the leader's broker, or parts of it, in virtual time and without sockets."""
