"""Parses and writes the syntax of NATS configuration files."""
