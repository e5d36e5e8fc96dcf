"""Features that the original Go server does not have: the data API, channel moves and the JetStream bridge."""
