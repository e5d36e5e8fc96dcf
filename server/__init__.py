"""The NATS Streaming (STAN) server: client protocol, message delivery, clustering, monitoring and operator tools."""
