"""The monitoring port: JSON endpoints, Prometheus metrics, health checks and the web console, served over HTTP.

Statistics come from the `MonitoringSource` interface in `source`. Channels and subscriptions come from the replicated
state, so every node reports the same ones. The embedded NATS server serves its own endpoints on a random loopback port,
and this package proxies them. All endpoints are read-only.
"""
