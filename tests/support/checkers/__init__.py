"""Judges what a test has observed: message histories, log lines and memory use."""
