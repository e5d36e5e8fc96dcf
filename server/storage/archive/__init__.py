"""Passes the messages that limits remove to the operator's archive script."""
