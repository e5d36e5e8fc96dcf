"""Event loops and workers whose time a test controls."""
