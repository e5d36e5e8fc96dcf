"""Reads configuration files into streaming settings and NATS settings."""
