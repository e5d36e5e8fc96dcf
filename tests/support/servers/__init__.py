"""Runs this server for tests: alone, as a cluster or an FT pair, and from earlier releases."""
