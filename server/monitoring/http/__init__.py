"""The HTTP server of the monitoring port: listening, connection limits, routing and proxying."""
