"""NATS servers, plain NATS connections, ports, certificates and proxies for tests."""
