"""The data API: NATS requests with which `stan-admin` reads and changes stored channels, messages and durables."""
