"""The files of the embedded NATS server's JetStream, and their encryption."""
