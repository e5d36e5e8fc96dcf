"""Connections to NATS: dialling, authentication, TLS, reconnecting, protocol parsing and requests."""
