"""The `stan-admin groups` commands, which list the cluster groups and balance their load."""
