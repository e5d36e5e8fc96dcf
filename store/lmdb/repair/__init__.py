"""Saves what is readable in a damaged data file, while no server uses it."""
