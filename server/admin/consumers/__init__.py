"""The commands that list subscriptions, durables and clients, change or close them, or skip a consumer's message."""
