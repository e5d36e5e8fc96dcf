"""Runs the bridge for one leadership, and accounts for channels whose mirror or source is not configured."""
