"""The Prometheus endpoint `/metrics`."""
