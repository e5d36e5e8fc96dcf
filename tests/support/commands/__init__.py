"""Runs the command-line tools as an operator does."""
