"""The JSON monitoring endpoints under `/streaming`, compatible with the original Go server, and the health check."""
