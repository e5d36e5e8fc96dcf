"""The web console: its page, and the statistics that it displays."""
