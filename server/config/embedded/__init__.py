"""Interprets the settings of the embedded NATS server: its accounts, JetStream and routes."""
