"""How a command reaches a server, over NATS, a monitoring port or a local socket, and selects a range of messages."""
