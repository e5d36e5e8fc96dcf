"""A client for JetStream's API: requests, streams and their replicas, and reading in order."""
