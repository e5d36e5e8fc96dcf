"""Moves a durable to a JetStream consumer, and back."""
