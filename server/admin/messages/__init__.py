"""The commands that list, copy, publish and replay stored messages and dead letters."""
