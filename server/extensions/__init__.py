"""Features that the original does not have: the data API, channel moves and the JetStream bridge."""
