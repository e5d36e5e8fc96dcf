"""Reads the monitoring endpoints, the console and the metrics as their users do."""
