"""A STAN client for the command-line tools, built on the server's own NATS connection code."""
