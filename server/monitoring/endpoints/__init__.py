"""The JSON monitoring endpoints under `/streaming`, compatible with the original, and the health check."""
