"""Runs the steps before a node opens its store: the early start, optional imports and the takeover."""
