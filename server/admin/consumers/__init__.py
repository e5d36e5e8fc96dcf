"""The commands that change a durable, close a client or skip a consumer's message."""
